//! The commands of `README.md` and of the pages under `docs` run as they are printed, and print
//! what the page says.
//!
//! The code blocks of a page run in order, in one shell. It has a new directory and new namespaces:
//! all ports are free, the addresses of the examples exist, and every process ends with the shell.
//! Commands come from `sh` blocks, and from the lines of `console` blocks that begin with `$`. The
//! lines after such a command are its output, in which `...` matches anything.
//!
//! Comments in a page's source, which readers do not see, add commands or concern the block that
//! follows:
//!
//! | comment | effect |
//! |---|---|
//! | `<!-- run: COMMANDS -->` | runs these commands at this place; [`PRELUDE`] has functions for them |
//! | `<!-- fails -->` | expects each command of a `console` block to exit with an error |
//! | `<!-- background -->` | does not wait for the block's end |
//! | `<!-- fresh shell -->` | runs the rest of the page in another shell, directory and network |
//! | `<!-- not run: REASON -->` | does not run the block |
//!
//! Each row of `docs/operating/recovery.md` names its tests in `<!-- test: NAME... -->`, as the suite's
//! output names them.
//!
//! `cargo` is a stub, and `target/debug` and `target/release` have the programs that were built for this test.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use urd_documents::diagnosis::Check;

use super::harness::{Program, directory_on_disk, etcdctl_path, ignore};

/// Longer than any page takes, also on a busy machine.
const PAGE_SECONDS_MAX: &str = "240";
const CONCURRENT_SHELLS: usize = 8;

/// Begins the script of each page. `$0` is the folder with the programs.
const PRELUDE: &str = r#"set -euo pipefail
ip link set lo up
for address in 10.0.0.1 10.0.0.2 10.0.0.3 10.0.1.1; do ip address add $address/32 dev lo; done
programs=$0 PATH=$0:$PATH
for folder in /var/lib /var/log; do mkdir -p .$folder && mount --bind .$folder $folder; done
mkdir target && ln -s "$programs" target/release && ln -s "$programs" target/debug
cargo() {
    case "$*" in
    run) "$programs/urd" ;;
    "run -q --bin "*" -- "*) "$programs/$4" "${@:6}" ;;
    build | "build --release") ;;
    "build --release -p "*) [ -x "$programs/$4" ] ;;
    *) echo "this test has no substitute for: cargo $*"; return 1 ;;
    esac
}
# Waits until a member answers requests: healthy [HOST:PORT]
healthy() {
    for _ in $(seq 2400); do
        if curl -s "http://${1:-localhost:2379}/health" | grep -q '"health":"true"'; then return; fi
        sleep 0.05
    done
    echo "no member is healthy at ${1:-localhost:2379}"; return 1
}
# Starts a member at the default addresses: start [FLAG...]
start() { urd "$@" 2> urd.log & healthy; }
# Starts member infraN of a cluster of three at 10.0.0.N, with its data in infraN.urd: member N [FLAG...]
member() {
    urd --name infra$1 --data-dir infra$1.urd --{listen,advertise}-client-urls=http://10.0.0.$1:2379 \
        --{listen,initial-advertise}-peer-urls=http://10.0.0.$1:2380 \
        --initial-cluster infra1=http://10.0.0.1:2380,infra2=http://10.0.0.2:2380,infra3=http://10.0.0.3:2380 "${@:2}" 2>> infra$1.log &
    member_pids[$1]=$!
}
# Kills members: crash N...
crash() { for n; do kill -9 ${member_pids[$n]}; wait ${member_pids[$n]} 2> /dev/null || true; done; }
# Starts all three, and points the clients to the first: cluster [FLAG...]
cluster() {
    for n in 1 2 3; do member $n "$@"; done
    for n in 1 2 3; do healthy 10.0.0.$n:2379; done
    export ETCDCTL_ENDPOINTS=10.0.0.1:2379
}
# Waits until a command's output has a pattern, whatever its exit code is: prints PATTERN COMMAND...
prints() { until grep -q -- "$1" <<< "$("${@:2}" 2>&1)"; do sleep 0.2; done; }
# Stops all servers. No others can be seen here.
stop() { kill $(pidof urd etcd); while pidof urd etcd; do sleep 0.05; done > /dev/null; }
trap 'status=$?; [ $status = 0 ] || { echo "line $at failed with exit code $status"; cat output-$at 2> /dev/null; }' EXIT
"#;

/// A code block with the comments before it, or the commands of a comment `run`.
#[derive(Debug, Default)]
struct Block<'a> {
    /// Number of its first line in the page, from 1.
    line: usize,
    language: &'a str,
    text: Vec<&'a str>,
    in_background: bool,
    is_left_out: bool,
    must_fail: bool,
}

/// The blocks of a page, or what is wrong with its source.
fn blocks(page: &str) -> Result<Vec<Block<'_>>, String> {
    let mut blocks = Vec::new();
    let mut next = Block::default();
    let mut lines = page.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        let comment = line.strip_prefix("<!-- ").and_then(|rest| rest.strip_suffix(" -->"));
        match comment.map(|comment| comment.split_once(": ").unwrap_or((comment, ""))) {
            Some(("run", commands)) => blocks.push(Block {
                line: number + 1,
                language: "sh",
                text: vec![commands],
                ..Block::default()
            }),
            Some(("fails", "")) => next.must_fail = true,
            Some(("background", "")) => next.in_background = true,
            Some(("not run", reason)) if !reason.is_empty() => next.is_left_out = true,
            _ => {}
        }
        let Some(language) = line.trim_start().strip_prefix("```") else { continue };
        next.line = number + 2;
        next.language = language;
        next.text =
            lines.by_ref().map(|(_, line)| line).take_while(|line| line.trim() != "```").collect();
        let is_data = ["text", "json", "ini", "yaml", "mermaid"].contains(&language);
        if !is_data && !["sh", "console"].contains(&language) {
            return Err(format!("{}: `{language}` is no language of these pages", number + 1));
        }
        if is_data && next.text.iter().any(|line| line.starts_with("$ ")) {
            return Err(format!("{}: this block has commands: make it `console`", number + 1));
        }
        let block = std::mem::take(&mut next);
        if !is_data && !block.is_left_out {
            blocks.push(block);
        }
    }
    Ok(blocks)
}

/// A command of a `console` block.
struct Conversation {
    line: usize,
    command: String,
    output: String,
}

fn conversations(block: &Block<'_>) -> Vec<Conversation> {
    let mut found: Vec<Conversation> = Vec::new();
    let mut goes_on = false;
    for (number, line) in block.text.iter().enumerate() {
        match (line.strip_prefix("$ "), found.last_mut()) {
            (Some(command), _) => found.push(Conversation {
                line: block.line + number,
                command: command.to_owned(),
                output: String::new(),
            }),
            (None, Some(last)) if goes_on => last.command.extend(["\n", line]),
            (None, Some(last)) => last.output.extend([line, "\n"]),
            (None, None) => panic!("a `console` block begins with output: {line}"),
        }
        goes_on = line.ends_with('\\');
    }
    found
}

/// The script of a page, and what its commands are to print into the files that have their line as
/// a name.
fn script(blocks: &[Block<'_>]) -> (String, Vec<Conversation>) {
    let mut script = PRELUDE.to_owned();
    let mut expected = Vec::new();
    for block in blocks {
        if block.language == "console" {
            for conversation in conversations(block) {
                let Conversation { line, command, .. } = &conversation;
                let check = if block.must_fail { " && false" } else { "" };
                writeln!(script, "at={line}\n{{ {command}\n}} > output-{line} 2>&1{check}\ntrue")
                    .expect("write to a string");
                expected.push(conversation);
            }
        } else {
            let end = if block.in_background { "} &" } else { "}" };
            writeln!(script, "at={}\n{{\n{}\n{end}", block.line, block.text.join("\n"))
                .expect("write to a string");
        }
    }
    (script, expected)
}

/// Whether `output` is `expected`, in which `...` matches any text.
fn fits(output: &str, expected: &str) -> bool {
    let mut rest = output.trim_end();
    let mut parts = expected.trim_end().split("...");
    let Some(after) = rest.strip_prefix(parts.next().unwrap_or_default()) else { return false };
    rest = after;
    let parts: Vec<&str> = parts.collect();
    let Some((last, middle)) = parts.split_last() else { return rest.is_empty() };
    for part in middle {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

/// The parts of a page that run in separate shells. Empty lines keep the page's line numbers.
fn sections(page: &str) -> impl Iterator<Item = String> {
    page.split("<!-- fresh shell -->").scan(0, |lines_before, section| {
        let padded = "\n".repeat(*lines_before) + section;
        *lines_before += section.matches('\n').count();
        Some(padded)
    })
}

/// Runs the commands of a page's section, and returns what went wrong.
fn complaints(path: &Path, section: &str, programs: &Path) -> Vec<String> {
    let name = path.display();
    let blocks = match blocks(section) {
        Ok(blocks) if blocks.is_empty() => return Vec::new(),
        Ok(blocks) => blocks,
        Err(complaint) => return vec![format!("{name}:{complaint}")],
    };
    let (script, expected) = script(&blocks);
    let directory = directory_on_disk();
    let run = in_namespaces()
        .args(["timeout", PAGE_SECONDS_MAX, "bash", "-c", &script])
        .arg(programs)
        .current_dir(directory.path())
        .stdin(Stdio::null())
        .output()
        .expect("run unshare");
    if !run.status.success() {
        let text = [run.stdout, run.stderr].concat();
        return vec![format!("{name}: {}\n{}", run.status, String::from_utf8_lossy(&text))];
    }
    let mut complaints = Vec::new();
    for Conversation { line, command, output: wanted } in expected {
        let output = fs::read(directory.path().join(format!("output-{line}"))).unwrap_or_default();
        let output = String::from_utf8_lossy(&output);
        if !fits(&output, &wanted) {
            complaints
                .push(format!("{name}:{line}: {command}\nprinted\n{output}\nand not\n{wanted}"));
        }
    }
    complaints
}

/// `unshare`, with everything that the processes of a page need for themselves.
fn in_namespaces() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    if !rustix::process::getuid().is_root() {
        command.arg("--map-root-user");
    }
    command
}

/// The README and all pages below `docs`.
fn pages() -> Vec<PathBuf> {
    let top = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .find(|folder| folder.join("Cargo.lock").is_file())
        .expect("the repository has a Cargo.lock");
    let list = |folder: PathBuf| {
        fs::read_dir(folder).expect("read docs").map(|entry| entry.expect("read docs").path())
    };
    let pages = list(top.join("docs"))
        .flat_map(|path| if path.is_dir() { list(path).collect() } else { vec![path] });
    let is_page = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "md");
    let at_top = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"];
    pages.filter(is_page).chain(at_top.map(|name| top.join(name))).collect()
}

/// The anchors of a page's headings, as GitHub makes them.
fn anchors(page: &str) -> Vec<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    headings
        .map(|heading| {
            let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            text.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
        })
        .collect()
}

#[test]
fn links_lead_somewhere() {
    for path in pages() {
        let page = fs::read_to_string(&path).expect("read a page");
        for link in page.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            // Pictures have no headings.
            let target = fs::read(&target)
                .unwrap_or_else(|error| panic!("{}: {link}: {error}", path.display()));
            let text = String::from_utf8_lossy(&target);
            let exists = anchor.is_empty() || anchors(&text).iter().any(|known| known == anchor);
            assert!(exists, "{}: {link}: there is no such heading", path.display());
        }
    }
}

/// What a page says of earlier releases of Urd, or of cluster versions.
fn mentions_of_earlier_releases(page: &str) -> Vec<String> {
    let current: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().expect("a number");
    let text = page.split_whitespace().collect::<Vec<_>>().join(" ");
    // Whole numbers are compared, so that an address such as 10.0.1.0 is no release.
    let numbers: Vec<&str> = text
        .split(|c: char| !c.is_ascii_digit() && c != '.')
        .map(|number| number.trim_matches('.'))
        .collect();
    let releases = (1..current).map(|minor| format!("0.{minor}.0"));
    let phrases = (1..current).map(|minor| format!("Urd 0.{minor}"));
    let phrases = phrases.chain(["cluster version".to_owned()]);
    releases
        .filter(|release| numbers.contains(&release.as_str()))
        .chain(phrases.filter(|phrase| text.contains(phrase.as_str())))
        .collect()
}

#[test]
fn only_the_upgrade_guide_names_earlier_releases() {
    assert_eq!(mentions_of_earlier_releases("Needs 0.1.0. Ask 10.0.2.0."), ["0.1.0"]);
    assert_eq!(mentions_of_earlier_releases("from cluster\nversion 7"), ["cluster version"]);
    let exempt = ["upgrade.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"];
    for path in pages().iter().filter(|path| !exempt.iter().any(|name| path.ends_with(name))) {
        let found = mentions_of_earlier_releases(&fs::read_to_string(path).expect("read a page"));
        assert!(found.is_empty(), "{}: move {found:?} to the upgrade guide", path.display());
    }
}

#[test]
fn each_finding_and_alert_has_a_runbook() {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let read = |path: &str| fs::read_to_string(top.join(path)).expect(path);
    let alerts = read("packaging/monitoring/alerts.yaml");
    let of_alerts = alerts.split("- alert: ").skip(1).map(|alert| {
        let link = alert.lines().find_map(|line| line.trim().strip_prefix("runbook: "));
        link.unwrap_or_else(|| panic!("no runbook for {alert}"))
    });
    for link in of_alerts.chain(Check::ALL.iter().map(|check| check.page())) {
        let (page, anchor) = link.split_once('#').expect(link);
        assert!(anchors(&read(page)).iter().any(|it| it == anchor), "{link} leads nowhere");
    }
}

/// `raises ALERT CHECK` in a case stages the alert on a real cluster, and expects that finding.
#[test]
fn each_alert_has_a_finding_with_its_runbook() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let cases = fs::read_dir(tests.join("cases")).unwrap();
    let cases: String = cases.filter_map(|it| fs::read_to_string(it.ok()?.path()).ok()).collect();
    let alerts =
        fs::read_to_string(tests.join("../../../packaging/monitoring/alerts.yaml")).unwrap();
    for alert in alerts.split("- alert: ").skip(1) {
        let name = alert.lines().next().unwrap();
        let is_staged = |check: &&Check| cases.contains(&format!("raises {name} {}", check.name()));
        let checks: Vec<_> = Check::ALL.iter().filter(is_staged).collect();
        assert!(!checks.is_empty(), "no case raises {name}");
        // The runbook of `UrdAlarm` leads to that of each alarm.
        let has_runbook = name == "UrdAlarm" || checks.iter().any(|it| alert.contains(it.page()));
        assert!(has_runbook, "{name} and {checks:?} have different runbooks");
    }
}

/// Whether the suite has a test such as `cluster::failures::NAME`, or a shell case
/// `cases::TOPIC::NAME`.
fn is_test(name: &str) -> bool {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let Some((module, function)) = name.rsplit_once("::") else { return false };
    if let Some(topic) = module.strip_prefix("cases::") {
        return crate::cases::ALL.contains(&(topic, function));
    }
    let module = tests.join("suite").join(module.replace("::", "/"));
    let source = fs::read_to_string(module.with_extension("rs"))
        .or_else(|_| fs::read_to_string(module.join("mod.rs")))
        .unwrap_or_default();
    let lines: Vec<&str> = source.lines().filter(|line| !line.starts_with("#[ignore")).collect();
    lines.windows(2).any(|pair| {
        let has_attribute = pair[0] == "#[test]" || pair[0].starts_with("#[tokio::test");
        has_attribute && pair[1].contains(&format!("fn {function}("))
    })
}

#[test]
fn each_disaster_names_its_tests() {
    assert!(is_test("docs::links_lead_somewhere") && !is_test("docs::anchors"));
    let path = pages().into_iter().find(|path| path.ends_with("recovery.md")).expect("the page");
    let page = fs::read_to_string(path).expect("read a page");
    let is_row = |line: &&str| line.starts_with("| ") && !line.starts_with("| disaster |");
    let rows: Vec<&str> = page.lines().filter(is_row).collect();
    assert!(!rows.is_empty(), "recovery.md has no table");
    for row in rows {
        let comment = row.split_once("<!-- test: ").and_then(|(_, rest)| rest.split_once(" -->"));
        let (names, _) = comment.unwrap_or_else(|| panic!("no <!-- test: NAME --> in: {row}"));
        for name in names.split(' ') {
            assert!(is_test(name), "recovery.md: the suite has no test {name}");
        }
    }
}

#[test]
#[ignore = "needs namespaces, etcd, etcdctl, curl and the other programs that the docs use"]
fn commands_run_as_printed() {
    let probe = in_namespaces().arg("true").output().expect("run unshare (util-linux)");
    if !probe.status.success() {
        let error = String::from_utf8_lossy(&probe.stderr);
        return ignore(&format!("it needs namespaces: {error}"));
    }
    let programs = Program::Subject.path();
    let programs = programs.parent().expect("a program is in a folder");
    etcdctl_path();
    let only = std::env::var("URD_TEST_PAGE").unwrap_or_default();
    let mut parts = Vec::new();
    for path in pages().into_iter().filter(|path| path.ends_with(&only)) {
        let page = fs::read_to_string(&path).expect("read a page");
        parts.extend(sections(&page).map(|section| (path.clone(), section)));
    }
    assert!(!parts.is_empty(), "there is no page {only}");
    let parts = Mutex::new(parts);
    let next_part = || parts.lock().expect("no thread has panicked").pop();
    let run_parts = || -> Vec<String> {
        std::iter::from_fn(next_part)
            .flat_map(|(path, section)| complaints(&path, &section, programs))
            .collect()
    };
    let complaints: Vec<String> = std::thread::scope(|scope| {
        let runs: Vec<_> = (0..CONCURRENT_SHELLS).map(|_| scope.spawn(run_parts)).collect();
        runs.into_iter().flat_map(|run| run.join().expect("a page's thread ends")).collect()
    });
    assert!(complaints.is_empty(), "{}", complaints.join("\n\n"));
}

#[test]
fn comments_run_without_a_block() {
    let page = "<!-- run: a -->\n<!-- not run: why -->\n```sh\nb\n```\n<!-- run: c -->\n";
    let commands: Vec<&str> = blocks(page).unwrap().into_iter().flat_map(|it| it.text).collect();
    assert_eq!(commands, ["a", "c"]);
}

#[test]
fn outputs_are_compared() {
    assert!(fits("a b c\n", "a ... c"));
    assert!(fits("a b c", "a b c\n"));
    assert!(!fits("a b c", "a b"));
    assert!(!fits("a b", "a ... c"));
}

#[test]
fn each_command_has_a_manual_page() {
    let directory = tempfile::tempdir().unwrap();
    let status = Command::new(Program::Subject.path()).arg("manual").arg(directory.path()).status();
    assert!(status.unwrap().success());
    let page = |name| fs::read_to_string(directory.path().join(name)).unwrap().replace('\\', "");
    assert!(page("urd.1").contains("--listen-client-urls"));
    assert!(page("urd-grpc-proxy-start.1").contains("--namespace"));
}
