//! Refuses forms of statements and types that are hard to read, also in tests.

use proc_macro2::Span;
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Expr, FnArg, GenericArgument, Pat, PathArguments, Token, Type};

use crate::source::{Source, check, line};

/// Methods whose closure is a test of an element.
const FILTERS: [&str; 3] = ["filter", "take_if", "pop_front_if"];

#[derive(Default)]
struct DenseForms {
    /// Each place, and what to write there.
    found: Vec<(Span, &'static str)>,
    /// Whether a trait prescribes the signatures that are visited.
    is_in_trait_impl: bool,
}

impl<'a> Visit<'a> for DenseForms {
    fn visit_local(&mut self, local: &'a syn::Local) {
        let pattern = match &local.pat {
            Pat::Type(typed) => &typed.pat,
            untyped => untyped,
        };
        // With an `else`, the statement tests several values at once.
        if let Some(syn::LocalInit { expr, diverge: None, .. }) = &local.init
            && matches!((pattern, &**expr), (Pat::Tuple(_), Expr::Tuple(_)))
        {
            self.found
                .push((local.let_token.span, "`let (a, b) = (x, y)`: write a `let` for each"));
        }
        visit::visit_local(self, local);
    }

    fn visit_expr_assign(&mut self, assignment: &'a syn::ExprAssign) {
        if matches!((&*assignment.left, &*assignment.right), (Expr::Tuple(_), Expr::Tuple(_))) {
            self.found.push((assignment.eq_token.span, "`(a, b) = (x, y)`: assign one by one"));
        }
        visit::visit_expr_assign(self, assignment);
    }

    fn visit_item(&mut self, item: &'a syn::Item) {
        let outer = self.is_in_trait_impl;
        self.is_in_trait_impl = matches!(item, syn::Item::Impl(block) if block.trait_.is_some());
        visit::visit_item(self, item);
        self.is_in_trait_impl = outer;
    }

    fn visit_fn_arg(&mut self, parameter: &'a FnArg) {
        if let FnArg::Typed(typed) = parameter
            && matches!(&*typed.ty, Type::Tuple(tuple) if tuple.elems.len() > 1)
            && !self.is_in_trait_impl
        {
            let advice = "a tuple as a parameter: pass its parts, or give it a type";
            self.found.push((typed.colon_token.span, advice));
        }
        visit::visit_fn_arg(self, parameter);
    }

    fn visit_expr_method_call(&mut self, call: &'a syn::ExprMethodCall) {
        if let Some(Expr::Closure(closure)) = call.args.first()
            && matches!(closure.inputs.first(), Some(Pat::Wild(_)))
            && FILTERS.iter().any(|name| call.method == name)
        {
            self.found.push((call.method.span(), "`filter(|_| ..)`: write an `if`"));
        }
        visit::visit_expr_method_call(self, call);
    }

    fn visit_path_segment(&mut self, segment: &'a syn::PathSegment) {
        if let PathArguments::AngleBracketed(arguments) = &segment.arguments
            && segment.ident == "Option"
            && let Some(GenericArgument::Type(Type::Path(inner))) = arguments.args.first()
            && inner.path.segments.last().is_some_and(|last| last.ident == "Option")
        {
            self.found.push((segment.ident.span(), "`Option<Option<_>>`: name the cases"));
        }
        visit::visit_path_segment(self, segment);
    }

    fn visit_macro(&mut self, call: &'a syn::Macro) {
        if call.path.is_ident("cfg") && call.tokens.to_string() == "test" {
            self.found.push((call.bang_token.span, "`cfg!(test)`: let the test pass an argument"));
        }
        // Most macros take expressions, as `assert!` does.
        let arguments = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated);
        for argument in &arguments.unwrap_or_default() {
            self.visit_expr(argument);
        }
    }
}

pub fn statements_are_plain(source: &Source<'_>) -> Vec<String> {
    let mut forms = DenseForms::default();
    forms.visit_file(&source.syntax);
    forms.found.iter().map(|(span, advice)| source.complaint(line(*span), advice)).collect()
}

#[test]
fn dense_forms_are_seen() {
    let samples = [
        ("let (a, b) = g();", "let (a, b) = (x, y);"),
        ("let (Some(a), 1) = (x, y) else { return };", "let (a, b): (A, B) = (x, y);"),
        ("(a, b) = g();", "(a.x, b) = (x, y);"),
        ("fn g(a: &[(A, B)]) {}", "fn g(a: (A, B)) {}"),
        ("impl T for A { fn g(a: (A, B)) {} }", "impl A { fn g((a, b): (A, B)) {} }"),
        ("a.filter(|it| it.b).map(|_| c)", "a.filter(|_| b)"),
        ("assert!(a.is_some())", "assert!(a.filter(|_| b).is_some())"),
        ("let a: Option<Vec<Option<A>>>;", "let a: Vec<Option<Option<A>>>;"),
        ("cfg!(unix)", "if cfg!(test) {}"),
    ];
    let function = |body| format!("fn f() {{ {body} }}");
    for (good, bad) in samples {
        check(statements_are_plain, "a.rs", &function(good), &function(bad));
    }
}
