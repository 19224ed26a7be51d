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

/// Measures the functions and structs of a file's product code.
struct Sizes<'a> {
    source: &'a Source<'a>,
    complaints: Vec<String>,
    /// The statements that were visited so far.
    statements: usize,
}

impl<'a> Sizes<'a> {
    fn measure(&mut self, name: &Ident, body: &'a Block) {
        let before = self.statements;
        self.visit_block(body);
        self.limit(name, self.statements - before, "statements", FUNCTION_STATEMENTS_MAX);
    }

    /// Complains if the item `name` has more than `most` of its `parts`.
    fn limit(&mut self, name: &Ident, count: usize, parts: &str, most: usize) {
        if count > most {
            let what = format!("{name} has {count} {parts}, at most {most}");
            self.complaints.push(self.source.complaint(line(name.span()), &what));
        }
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
        let name = item.ident.to_string();
        if !has_flags(item) && !WIDE_STRUCTS.contains(&(self.source.path, &name)) {
            self.limit(&item.ident, item.fields.len(), "fields", FIELDS_MAX);
        }
    }
}

pub fn files_are_short(source: &Source<'_>) -> Vec<String> {
    let lines = source.product_lines();
    if lines <= FILE_LINES_MAX {
        return Vec::new();
    }
    vec![source.complaint(1, &format!("{lines} lines without tests, at most {FILE_LINES_MAX}"))]
}

pub fn functions_and_structs_are_small(source: &Source<'_>) -> Vec<String> {
    let mut sizes = Sizes { source, complaints: Vec::new(), statements: 0 };
    for item in source.product() {
        sizes.visit_item(item);
    }
    sizes.complaints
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

    let rule = functions_and_structs_are_small;
    let function = |count| format!("fn f() {{ {} }}", "g(\n);".repeat(count));
    let longest = function(FUNCTION_STATEMENTS_MAX);
    check(rule, "a.rs", &longest, &function(FUNCTION_STATEMENTS_MAX + 1));
    let arms = "1 => g(),".repeat(FUNCTION_STATEMENTS_MAX);
    let method = format!("impl A {{ fn f() {{ match a {{ {arms} }} }} }}");
    check(rule, "a.rs", "trait T { fn f(&self); }", &method);

    let fields = |count| format!("struct S {{ {} }}", "a: b::C<D, E>,".repeat(count));
    let wide = fields(FIELDS_MAX + 1);
    check(rule, "a.rs", &fields(FIELDS_MAX), &wide);
    check(rule, "a.rs", &format!("#[derive(clap::Args)] {wide}"), &wide);
}
