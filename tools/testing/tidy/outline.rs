//! What the modules of a file declare, import and name.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Ident, TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Item, UseTree, Visibility};

use crate::source::Source;

/// A path as it is written, such as `["super", "serve"]`.
pub type Path = Vec<String>;

/// What a module declares and names. The imports of its functions count as its own.
#[derive(Default)]
pub struct Module {
    pub file: String,
    pub items: BTreeSet<String>,
    /// Whether macros may define further items.
    pub has_macro_items: bool,
    /// By the names that they declare. That of a glob is `*`.
    pub imports: Vec<(String, Path)>,
    pub needs: BTreeSet<Path>,
    /// The methods that it calls, as `.method(_, _)` or `Type::method`.
    pub calls: BTreeSet<String>,
    /// Its `impl` blocks without a trait: the type, and the ways in which other modules can call
    /// the methods.
    pub blocks: Vec<(Path, Vec<String>)>,
}

/// The modules of a file's product code.
pub struct Outline {
    /// By their folders: that of `src/a/b.rs` is `src/a/b`, and that of a module `c` within that
    /// file is `src/a/b/c`.
    pub modules: BTreeMap<String, Module>,
    file: String,
    /// The module that is visited.
    folder: String,
    /// The type of the `impl` block that is visited.
    self_type: String,
    /// The variables of the function that is visited. They hide items.
    variables: BTreeSet<String>,
}

impl Outline {
    pub fn of(source: &Source<'_>) -> Outline {
        let folder = match source.path.rsplit_once('/') {
            Some((folder, "lib.rs" | "main.rs" | "mod.rs")) => folder,
            _ => source.path.trim_end_matches(".rs"),
        };
        let mut outline = Outline {
            modules: BTreeMap::new(),
            file: source.path.to_owned(),
            folder: folder.to_owned(),
            self_type: String::new(),
            variables: BTreeSet::new(),
        };
        for item in source.product() {
            outline.visit_item(item);
        }
        outline
    }

    fn module(&mut self) -> &mut Module {
        let new = || Module { file: self.file.clone(), ..Module::default() };
        self.modules.entry(self.folder.clone()).or_insert_with(new)
    }

    fn need(&mut self, path: Path) {
        if let [.., of, name] = &path[..] {
            let call = format!("{}::{name}", if of == "Self" { &self.self_type } else { of });
            self.module().calls.insert(call);
        }
        if !matches!(&path[..], [name] if self.variables.contains(name)) {
            self.module().needs.insert(path);
        }
    }

    /// Records the paths among the tokens of a macro.
    fn scan(&mut self, tokens: TokenStream) {
        let mut path = Path::new();
        let mut punctuation = String::new();
        // The last token, if it is a field or a method.
        let mut member: Option<Ident> = None;
        for token in tokens {
            let before = member.take();
            match token {
                TokenTree::Punct(mark) => {
                    punctuation.push(mark.as_char());
                    continue;
                }
                TokenTree::Ident(name) if punctuation == "::" => path.push(name.to_string()),
                TokenTree::Ident(name)
                    if punctuation.ends_with('.') && !punctuation.ends_with("..") =>
                {
                    member = Some(name)
                }
                TokenTree::Ident(name) => {
                    self.need(std::mem::replace(&mut path, vec![name.to_string()]))
                }
                TokenTree::Group(group) => {
                    if let Some(method) = before {
                        self.module().calls.insert(method_call(&method, arguments(group.stream())));
                    }
                    self.scan(group.stream());
                }
                TokenTree::Literal(_) => {}
            }
            punctuation.clear();
        }
        self.need(path);
    }
}

impl<'a> Visit<'a> for Outline {
    fn visit_item(&mut self, item: &'a Item) {
        let module = self.module();
        match item {
            Item::Const(syn::ItemConst { ident, .. })
            | Item::Enum(syn::ItemEnum { ident, .. })
            | Item::Fn(syn::ItemFn { sig: syn::Signature { ident, .. }, .. })
            | Item::Macro(syn::ItemMacro { ident: Some(ident), .. })
            | Item::Static(syn::ItemStatic { ident, .. })
            | Item::Struct(syn::ItemStruct { ident, .. })
            | Item::Trait(syn::ItemTrait { ident, .. })
            | Item::Type(syn::ItemType { ident, .. }) => _ = module.items.insert(ident.to_string()),
            Item::Macro(_) => module.has_macro_items = true,
            Item::Use(import) => {
                for (name, path) in imports(&import.tree, Path::new()) {
                    // The methods of a trait are called without its name.
                    if matches!(import.vis, Visibility::Inherited) {
                        module.needs.insert(path.clone());
                    }
                    module.imports.push((name, path));
                }
            }
            _ => {}
        }
        visit::visit_item(self, item);
    }

    fn visit_item_impl(&mut self, block: &'a syn::ItemImpl) {
        if let syn::Type::Path(self_type) = &*block.self_ty {
            let path = names(&self_type.path);
            self.self_type = path[path.len() - 1].clone();
            if block.trait_.is_none() {
                let calls = block.items.iter().flat_map(|it| calls(it, &self.self_type)).collect();
                self.module().blocks.push((path, calls));
            }
        }
        visit::visit_item_impl(self, block);
    }

    fn visit_item_mod(&mut self, inner: &'a syn::ItemMod) {
        let outer = self.folder.clone();
        self.folder = format!("{outer}/{}", inner.ident);
        for item in inner.content.iter().flat_map(|(_, items)| items) {
            self.visit_item(item);
        }
        self.folder = outer;
    }

    fn visit_signature(&mut self, signature: &'a syn::Signature) {
        self.variables.clear();
        visit::visit_signature(self, signature);
    }

    fn visit_pat_ident(&mut self, pattern: &'a syn::PatIdent) {
        let name = pattern.ident.to_string();
        if name.starts_with(char::is_uppercase) {
            self.need(vec![name]);
        } else {
            self.variables.insert(name);
        }
        visit::visit_pat_ident(self, pattern);
    }

    fn visit_path(&mut self, path: &'a syn::Path) {
        if path.leading_colon.is_none() {
            self.need(names(path));
        }
        visit::visit_path(self, path);
    }

    fn visit_expr_method_call(&mut self, call: &'a syn::ExprMethodCall) {
        self.module().calls.insert(method_call(&call.method, call.args.len()));
        visit::visit_expr_method_call(self, call);
    }

    fn visit_macro(&mut self, call: &'a syn::Macro) {
        self.visit_path(&call.path);
        self.scan(call.tokens.clone());
    }

    fn visit_attribute(&mut self, _: &'a syn::Attribute) {}
}

fn names(path: &syn::Path) -> Path {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

fn method_call(name: &Ident, arguments: usize) -> String {
    format!(".{name}({})", vec!["_"; arguments].join(", "))
}

/// The number of arguments among tokens, by their commas.
fn arguments(tokens: TokenStream) -> usize {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let is_comma = |token: &TokenTree| matches!(token, TokenTree::Punct(it) if it.as_char() == ',');
    tokens.split_inclusive(is_comma).count()
}

/// The ways in which other modules can call a method.
fn calls(item: &syn::ImplItem, self_type: &str) -> Vec<String> {
    let syn::ImplItem::Fn(method) = item else { return Vec::new() };
    let name = &method.sig.ident;
    let by_path = format!("{self_type}::{name}");
    match (&method.vis, method.sig.receiver()) {
        (Visibility::Inherited, _) => Vec::new(),
        (_, None) => vec![by_path],
        (_, Some(_)) => vec![by_path, method_call(name, method.sig.inputs.len() - 1)],
    }
}

/// The names that a `use` declares, each with its path. `path` leads to `tree`.
fn imports(tree: &UseTree, mut path: Path) -> Vec<(String, Path)> {
    let (last, alias) = match tree {
        UseTree::Path(inner) => {
            path.push(inner.ident.to_string());
            return imports(&inner.tree, path);
        }
        UseTree::Group(group) => {
            return group.items.iter().flat_map(|tree| imports(tree, path.clone())).collect();
        }
        UseTree::Glob(_) => return vec![("*".to_owned(), path)],
        UseTree::Name(name) => (&name.ident, None),
        UseTree::Rename(rename) => (&rename.ident, Some(rename.rename.to_string())),
    };
    if last != "self" {
        path.push(last.to_string());
    }
    vec![(alias.unwrap_or_else(|| path[path.len() - 1].clone()), path)]
}
