//! Limits for the sizes of files, functions and structs. Tests have none.

use syn::visit::{self, Visit};
use syn::{Block, Expr, Ident, ItemStruct, Stmt};

use crate::source::{Source, check, line};

const FILE_LINES_MAX: usize = 800;

/// Those of inner blocks and closures count, too. An arm of a `match` without a block is one statement.
const FUNCTION_STATEMENTS_MAX: usize = 55;

const FIELDS_MAX: usize = 15;

/// Structs that may have more fields, and why. Those with the flags of a program may, too.
pub const WIDE_STRUCTS: &[(&str, &str)] = &[
    ("src/config/lib.rs", "Config"), // a field for each flag
    ("src/formats/etcd/import/request.rs", "Internal"), // a message of etcd
    ("src/api/member_report.rs", "MemberReport"), // a message between members
    ("src/base/tls.rs", "Settings"), // a field for each flag
    ("tools/common/src/report.rs", "BenchmarkReport"), // a document of results
    ("tools/verify/src/simulator/cluster.rs", "SimulatedCluster"), // everything in a simulated cluster
    ("tools/verify/src/simulator/member.rs", "SimulatedMember"), // a field for each fault of a member
    ("tools/verify/src/simulator/settings.rs", "Faults"),        // a flag for each fault
    ("tools/verify/src/simulator/settings.rs", "Settings"),      // everything that a seed draws
];

/// The functions and structs of a file's product code.
#[derive(Default)]
struct Sizes<'a> {
    /// Each with the number of its statements.
    functions: Vec<(&'a Ident, usize)>,
    structs: Vec<&'a ItemStruct>,
    /// The statements that were visited so far.
    statements: usize,
}

impl<'a> Sizes<'a> {
    fn of(source: &'a Source<'_>) -> Self {
        let mut sizes = Sizes::default();
        for item in source.product() {
            sizes.visit_item(item);
        }
        sizes
    }

    fn measure(&mut self, name: &'a Ident, body: &'a Block) {
        let before = self.statements;
        self.visit_block(body);
        self.functions.push((name, self.statements - before));
    }
}

impl<'a> Visit<'a> for Sizes<'a> {
    fn visit_item_fn(&mut self, function: &'a syn::ItemFn) {
        self.measure(&function.sig.ident, &function.block);
    }

    fn visit_impl_item_fn(&mut self, function: &'a syn::ImplItemFn) {
        self.measure(&function.sig.ident, &function.block);
    }

    fn visit_trait_item_fn(&mut self, function: &'a syn::TraitItemFn) {
        if let Some(body) = &function.default {
            self.measure(&function.sig.ident, body);
        }
    }

    fn visit_stmt(&mut self, statement: &'a Stmt) {
        self.statements += 1;
        visit::visit_stmt(self, statement);
    }

    fn visit_arm(&mut self, arm: &'a syn::Arm) {
        if !matches!(*arm.body, Expr::Block(_)) {
            self.statements += 1;
        }
        visit::visit_arm(self, arm);
    }

    fn visit_item_struct(&mut self, item: &'a ItemStruct) {
        self.structs.push(item);
    }
}

pub fn files_are_short(source: &Source<'_>) -> Vec<String> {
    let lines = source.product_lines();
    if lines <= FILE_LINES_MAX {
        return Vec::new();
    }
    vec![source.complaint(1, &format!("{lines} lines without tests, at most {FILE_LINES_MAX}"))]
}

pub fn functions_are_short(source: &Source<'_>) -> Vec<String> {
    let mut complaints = Vec::new();
    for (name, count) in Sizes::of(source).functions {
        if count > FUNCTION_STATEMENTS_MAX {
            let what = format!("{name} has {count} statements, at most {FUNCTION_STATEMENTS_MAX}");
            complaints.push(source.complaint(line(name.span()), &what));
        }
    }
    complaints
}

pub fn structs_are_small(source: &Source<'_>) -> Vec<String> {
    let mut complaints = Vec::new();
    for item in Sizes::of(source).structs {
        let name = item.ident.to_string();
        let count = item.fields.len();
        if count > FIELDS_MAX && !has_flags(item) && !WIDE_STRUCTS.contains(&(source.path, &name)) {
            let what = format!("{name} has {count} fields, at most {FIELDS_MAX}");
            complaints.push(source.complaint(line(item.ident.span()), &what));
        }
    }
    complaints
}

/// Whether clap derives flags from the struct.
fn has_flags(item: &ItemStruct) -> bool {
    let lists = item.attrs.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    let mut tokens = lists.flat_map(|list| list.tokens.clone());
    tokens.any(|token| matches!(&*token.to_string(), "Args" | "Parser"))
}

#[test]
fn sizes_are_seen() {
    let lines = |count| "use a;\n".repeat(count);
    let with_tests = lines(FILE_LINES_MAX) + "#[cfg(test)]\nmod tests {}";
    check(files_are_short, "a.rs", &with_tests, &lines(FILE_LINES_MAX + 1));

    let function = |count| format!("fn f() {{ {} }}", "g(\n);".repeat(count));
    let longest = function(FUNCTION_STATEMENTS_MAX);
    check(functions_are_short, "a.rs", &longest, &function(FUNCTION_STATEMENTS_MAX + 1));
    let arms = "1 => g(),".repeat(FUNCTION_STATEMENTS_MAX);
    let method = format!("impl A {{ fn f() {{ match a {{ {arms} }} }} }}");
    check(functions_are_short, "a.rs", "trait T { fn f(&self); }", &method);

    let fields = |count| format!("struct S {{ {} }}", "a: b::C<D, E>,".repeat(count));
    let wide = fields(FIELDS_MAX + 1);
    check(structs_are_small, "a.rs", &fields(FIELDS_MAX), &wide);
    check(structs_are_small, "a.rs", &format!("#[derive(clap::Args)] {wide}"), &wide);
}
