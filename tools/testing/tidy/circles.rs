//! Finds the files of a crate that need each other.
//!
//! A file needs the files that define the items which it names, through any imports and re-exports.
//! A re-export alone is no need: a module may present the items of its children, and also have
//! items that they use.
//!
//! A file may add methods to the type of another file, the *owner*. It then needs the owner, and
//! the callers of these methods need it. An owner and the files that add methods to its types are
//! one *unit*, and a circle within a unit is allowed.
//!
//! The types of expressions are unknown here, so a call is recognized by its name and its number of
//! arguments. It counts if the caller needs the owner. If only one method of the workspace fits,
//! the caller may also need the owner through other files.

use std::collections::{BTreeMap, BTreeSet};

use crate::outline::{Module, Outline};
use crate::source::Source;

/// The modules of all crates, by their folders.
type Modules<'a> = BTreeMap<&'a str, &'a Module>;

/// More imports than this in a row are a loop, as in `use bytes::bytes`.
const IMPORTS_MAX: usize = 8;

/// The file that defines what `path` names in the module `folder`. `None` for modules, and for
/// items of other crates. `depth` counts the imports that have led here.
fn definer<'a>(
    modules: &Modules<'a>,
    folder: &str,
    path: &[String],
    depth: usize,
) -> Option<&'a str> {
    let module = modules.get(folder)?;
    let (name, rest) = path.split_first()?;
    let is_root = module.file.ends_with("/lib.rs") || module.file.ends_with("/main.rs");
    let child = format!("{folder}/{name}");
    let is_child = modules.contains_key(&*child);
    // A function and a module may have the same name. Only modules and types have names within
    // them.
    let may_be_item = rest.is_empty() || name.starts_with(char::is_uppercase);
    match name.as_str() {
        _ if depth > IMPORTS_MAX => return None,
        "crate" if !is_root => return definer(modules, folder.rsplit_once('/')?.0, path, depth),
        "crate" | "self" => return definer(modules, folder, rest, depth),
        "super" => return definer(modules, folder.rsplit_once('/')?.0, rest, depth),
        _ if may_be_item && module.items.contains(name) => return Some(&module.file),
        _ if is_child && !rest.is_empty() => return definer(modules, &child, rest, depth),
        _ => {}
    }
    let mut may_be_generated = module.has_macro_items && may_be_item && !is_child;
    for (declared, import) in &module.imports {
        let tail = match declared.as_str() {
            "*" => path,
            declared if declared == name => rest,
            _ => continue,
        };
        if let Some(file) = definer(modules, folder, &[import, tail].concat(), depth + 1) {
            return Some(file);
        }
        may_be_generated &= declared == "*";
    }
    if may_be_generated { Some(&module.file) } else { None }
}

/// An `impl` block that is not in the file of its type.
struct Extension<'a> {
    file: &'a str,
    owner: &'a str,
    calls: &'a [String],
}

fn extensions<'a>(modules: &Modules<'a>) -> Vec<Extension<'a>> {
    let mut extensions = Vec::new();
    for (folder, module) in modules {
        for (path, calls) in &module.blocks {
            if let Some(owner) = definer(modules, folder, path, 0)
                && owner != module.file
            {
                extensions.push(Extension { file: &module.file, owner, calls });
            }
        }
    }
    extensions
}

/// For each file, the files that it needs, each with a name that it uses.
type Needs<'a> = BTreeMap<&'a str, BTreeMap<&'a str, String>>;

fn needs<'a>(modules: &Modules<'a>, extensions: &[Extension<'a>]) -> Needs<'a> {
    let mut needs = Needs::new();
    for (folder, module) in modules {
        let needed = needs.entry(&module.file).or_default();
        for path in &module.needs {
            if let Some(file) = definer(modules, folder, path, 0) {
                needed.entry(file).or_insert_with(|| path.join("::"));
            }
        }
    }
    for (caller, file, call) in calls(modules, extensions, &needs) {
        needs.entry(caller).or_default().entry(file).or_insert_with(|| call.clone());
    }
    needs
}

/// The calls of added methods: the file of the caller, the file of the method, and the call.
fn calls<'a>(
    modules: &Modules<'a>,
    extensions: &[Extension<'a>],
    needs: &Needs<'a>,
) -> Vec<(&'a str, &'a str, &'a String)> {
    let mut definitions: BTreeMap<&String, usize> = BTreeMap::new();
    for call in modules.values().flat_map(|it| &it.blocks).flat_map(|(_, calls)| calls) {
        *definitions.entry(call).or_default() += 1;
    }
    let reached = reachable(needs);
    let mut found = Vec::new();
    for module in modules.values() {
        let caller = &*module.file;
        for extension in extensions.iter().filter(|it| reached[caller].contains(it.owner)) {
            let is_direct =
                caller == extension.owner || needs[caller].contains_key(extension.owner);
            let mut made = extension.calls.iter().filter(|call| module.calls.contains(*call));
            if let Some(call) = made.find(|call| is_direct || definitions[call] == 1) {
                found.push((caller, extension.file, call));
            }
        }
    }
    found
}

/// For each file, itself and the files that it needs, directly or not.
fn reachable<'a>(needs: &Needs<'a>) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let from = |start: &'a str| {
        let mut reached = BTreeSet::new();
        let mut open = vec![start];
        while let Some(file) = open.pop() {
            if reached.insert(file) {
                open.extend(needs[file].keys());
            }
        }
        reached
    };
    needs.keys().map(|file| (*file, from(file))).collect()
}

fn is_one_unit(files: &[&str], extensions: &[Extension<'_>]) -> bool {
    let belongs = |file: &str, owner: &str| {
        file == owner || extensions.iter().any(|it| it.file == file && it.owner == owner)
    };
    extensions.iter().any(|it| files.iter().all(|file| belongs(file, it.owner)))
}

/// A complaint for each largest set of files that all need each other.
pub fn circles(outlines: &[Outline]) -> Vec<String> {
    let modules = outlines.iter().flat_map(|outline| &outline.modules);
    let modules: Modules<'_> = modules.map(|(folder, module)| (&**folder, module)).collect();
    let extensions = extensions(&modules);
    let needs = needs(&modules, &extensions);
    let reached = reachable(&needs);
    let mut complaints = Vec::new();
    for (first, others) in &reached {
        let circle: Vec<&str> =
            others.iter().copied().filter(|it| reached[it].contains(first)).collect();
        if circle.len() == 1 || circle[0] != *first || is_one_unit(&circle, &extensions) {
            continue;
        }
        complaints.push(format!("a circle of {} files:", circle.len()));
        for from in &circle {
            let needed = needs[from].iter().filter(|(to, _)| *to != from && circle.contains(to));
            complaints.extend(needed.map(|(to, name)| format!("    {from} needs {to} for {name}")));
        }
    }
    complaints
}

/// Whether a module and its children `a` and `b` have a circle. Their crate is in the folder of
/// another.
fn has_circle(parent: &str, a: &str, b: &str) -> bool {
    let files = [
        ("x/main.rs", "fn main() {}"),
        ("x/y/lib.rs", "mod net;"),
        ("x/y/net/mod.rs", parent),
        ("x/y/net/a.rs", a),
        ("x/y/net/b.rs", b),
    ];
    !circles(&files.map(|(path, text)| Outline::of(&Source::parse(path, text)))).is_empty()
}

#[test]
fn names_are_resolved() {
    let parent = "fn f() { a::g() }";
    assert!(has_circle(parent, "use super::{self as up, f}; fn g() {}", ""));
    assert!(has_circle(parent, "use crate::net::{self}; fn g() { net::f() }", ""));
    assert!(has_circle(parent, "use super::*; fn g() { f() }", ""));
    assert!(has_circle(parent, "fn g() { assert!(1 < super::f()) }", ""));
    assert!(has_circle(parent, "fn g() {} mod c { use super::super::f; }", ""));
    assert!(has_circle(parent, "use super::f; define!(g);", ""));
    assert!(!has_circle(parent, "fn g() {} #[cfg(test)] mod tests { use crate::net::f; }", ""));
    assert!(!has_circle(parent, "use other::net::f; fn g() {}", ""));
}

#[test]
fn re_exports_are_followed() {
    let a = "use super::f; fn g() {}";
    assert!(!has_circle("pub use a::g; fn f() {}", a, ""));
    assert!(!has_circle("pub use a::g; fn f(g: u8) { h(g); h!(g, x.g) }", a, ""));
    assert!(has_circle("pub use a::g; fn f() { g() }", a, ""));
    assert!(has_circle("pub use {a::g as h, b::*};", a, "use super::h; fn f() {}"));
    assert!(has_circle(
        "pub use {a::a, b::f};",
        "use super::f; fn a() {}",
        "use super::a; fn f() {}"
    ));
}

#[test]
fn added_methods_are_followed() {
    let a = "use super::T; impl<U> T<U> { pub fn f(&self) { super::b::g() } }";
    let calls = "struct T; fn h(t: T) { t.f() }";
    assert!(!has_circle(calls, a, "fn g() {}"));
    assert!(!has_circle(calls, a, "fn g() {} impl super::T {}"));
    assert!(!has_circle("struct T;", a, "fn g(t: super::T) {}"));
    assert!(!has_circle("struct T;", a, "fn g(other: U) { other.f() }"));
    assert!(!has_circle("struct T;", a, "fn g(t: super::T, other: U) { other.f(t) }"));
    assert!(has_circle(calls, a, "fn g(t: super::T) {}"));
    assert!(has_circle("struct T;", a, "fn g(t: super::T) { assert!(t.f()) }"));
    assert!(has_circle("struct T;", a, "fn g() { super::T::f() }"));
    assert!(has_circle("struct T(a::A);", "struct A; impl Into<A> for super::T {}", ""));
}
