//! Runs a command under strace, and turns its system calls into a [`Journal`].

use std::collections::HashMap;
use std::error::Error;
use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::NamedTempFile;

use crate::journal::{Change, Journal};
use crate::tree::{Contents, Inode, Name, Node, Tree};

/// A `?` marks a call that some architectures lack.
const TRACED: &str = "?open,openat,fcntl,lseek,write,pwrite64,ftruncate,fallocate,fsync,fdatasync,\
    ?mkdir,mkdirat,?symlink,symlinkat,linkat,?rename,?renameat,renameat2,?unlink,unlinkat,?rmdir";
/// These would hide data from the trace. Programs fall back to plain writes without them.
const DENIED: &str = "io_uring_setup,copy_file_range,sendfile";

pub fn record(root: &Path, command: &str) -> Result<Journal, Box<dyn Error>> {
    let journal = Journal::new(Tree::read(root)?);
    let output = NamedTempFile::new_in(root.join(".."))?;
    let status = Command::new("strace")
        .args(["--follow-forks", "--seccomp-bpf", "--successful-only", "--signal=none"])
        .args(["-qqq", "-y", "-xx", "--string-limit=100000000"])
        .arg(format!("--trace={TRACED},{DENIED}"))
        .arg(format!("--inject={DENIED}:error=ENOSYS"))
        .arg("--output")
        .arg(output.path())
        .args(["bash", "-c", command])
        .status()
        .map_err(|error| format!("cannot run strace: {error}"))?;
    if !status.success() {
        return Err(format!("the steps have failed: {status}").into());
    }
    let mut recorder = Recorder { root, journal, descriptors: HashMap::new() };
    for line in BufReader::with_capacity(1 << 20, output).lines() {
        recorder.record_call(&line?);
    }
    Ok(recorder.journal)
}

/// A descriptor's number and its file. The file tells the descriptors of different processes apart.
type DescriptorId = (u32, Inode);

#[derive(Clone, Copy, Default)]
struct Descriptor {
    position: usize,
    is_synchronous: bool,
}

struct Recorder<'a> {
    root: &'a Path,
    journal: Journal,
    descriptors: HashMap<DescriptorId, Descriptor>,
}

impl Recorder<'_> {
    /// Reads a line such as `12 fsync(3<PATH>) = 0`, in which paths and data are hexadecimal. Ignores
    /// calls outside the root, and unknown ones: the caller compares the result with the real files.
    fn record_call(&mut self, line: &str) -> Option<()> {
        let (call, rest) = line.split_once('(')?;
        let call = call.split_whitespace().last()?;
        let (arguments, result) = rest.rsplit_once('=')?;
        let result = result.trim();
        let arguments: Vec<&str> =
            arguments.trim_end().strip_suffix(')')?.split(',').map(str::trim).collect();
        let number = |text: &str| text.parse::<usize>().ok();
        match (call, &arguments[..]) {
            ("open", [_, flags, ..]) | ("openat", [_, _, flags, ..]) => self.open(result, flags)?,
            ("fcntl", [original, "F_DUPFD_CLOEXEC", _]) => {
                let state = *self.descriptors.get(&self.descriptor(original)?)?;
                self.descriptors.insert(self.descriptor(result)?, state);
            }
            ("lseek", [file, ..]) => {
                self.descriptors.get_mut(&self.descriptor(file)?)?.position = number(result)?;
            }
            ("write", [file, bytes, _]) => self.write(file, bytes, number(result)?, None)?,
            ("pwrite64", [file, bytes, _, offset]) => {
                self.write(file, bytes, number(result)?, number(offset))?;
            }
            ("ftruncate", [file, len]) => self.resize(file, number(len)?)?,
            ("fallocate", [file, "0", offset, len]) => {
                let former = self.journal.current().len(self.descriptor(file)?.1);
                self.resize(file, former.max(number(offset)? + number(len)?))?;
            }
            ("fsync" | "fdatasync", [file]) => self.journal.sync(self.descriptor(file)?.1),
            ("mkdir" | "mkdirat", [path @ .., _]) => self.create(path, Node::Directory)?,
            ("symlink" | "symlinkat", [target, path @ ..]) => {
                self.create(path, Node::Symlink(decode_path(target)?))?;
            }
            ("linkat", all) => self.link(all.get(..2)?, all.get(2..4)?, false)?,
            ("rename", [from, to]) => self.link(&[from], &[to], true)?,
            ("renameat" | "renameat2", all) => self.link(all.get(..2)?, all.get(2..4)?, true)?,
            ("unlink" | "rmdir", path) | ("unlinkat", [path @ .., _]) => {
                self.push("remove", path, Change::Names(vec![(self.name(path)?, None)]))?;
            }
            _ => {}
        }
        Some(())
    }

    fn open(&mut self, descriptor: &str, flags: &str) -> Option<()> {
        if self.descriptor(descriptor).is_none() && flags.contains("O_CREAT") {
            self.create(&[descriptor], Node::File(Contents::default()))?;
        } else if flags.contains("O_TRUNC") {
            self.resize(descriptor, 0)?;
        }
        let id = self.descriptor(descriptor)?;
        let position =
            if flags.contains("O_APPEND") { self.journal.current().len(id.1) } else { 0 };
        let is_synchronous = flags.contains("O_DSYNC") || flags.contains("O_SYNC");
        self.descriptors.insert(id, Descriptor { position, is_synchronous });
        Some(())
    }

    fn write(&mut self, descriptor: &str, data: &str, len: usize, at: Option<usize>) -> Option<()> {
        let id = self.descriptor(descriptor)?;
        let state = self.descriptors.entry(id).or_default();
        let Descriptor { position, is_synchronous } = *state;
        if at.is_none() {
            state.position += len;
        }
        let mut data = data.trim_matches('"');
        let zeros = r"\x00".repeat(512);
        while let Some(head) = data.strip_suffix(&zeros) {
            data = head;
        }
        let bytes = Contents::new(decode(data)?, len);
        let change = Change::Write { file: id.1, offset: at.unwrap_or(position), bytes };
        self.push("write", &[descriptor], change)?;
        if is_synchronous {
            self.journal.sync_last();
        }
        Some(())
    }

    fn resize(&mut self, descriptor: &str, len: usize) -> Option<()> {
        let (_, file) = self.descriptor(descriptor)?;
        self.push("resize", &[descriptor], Change::Resize { file, len })
    }

    fn create(&mut self, path: &[&str], node: Node) -> Option<()> {
        let names = vec![(self.name(path)?, Some(self.journal.allocate(node)))];
        self.push("create", path, Change::Names(names))
    }

    fn link(&mut self, from: &[&str], to: &[&str], is_rename: bool) -> Option<()> {
        let from = self.name(from)?;
        let mut names = vec![(self.name(to)?, Some(*self.journal.current().names.get(&from)?))];
        if is_rename {
            names.push((from, None));
        }
        self.push(if is_rename { "rename to" } else { "link" }, to, Change::Names(names))
    }

    fn push(&mut self, verb: &str, path: &[&str], change: Change) -> Option<()> {
        self.journal.push(change, format!("{verb} {}", self.path(path)?.display()));
        Some(())
    }

    /// The path within the root that a descriptor, a string, or both together stand for.
    fn path(&self, arguments: &[&str]) -> Option<PathBuf> {
        let path: PathBuf = arguments.iter().map(|it| decode_path(it)).collect::<Option<_>>()?;
        path.strip_prefix(self.root).ok().map(Path::to_owned)
    }

    fn name(&self, arguments: &[&str]) -> Option<Name> {
        let path = self.path(arguments)?;
        Some((self.journal.current().find(path.parent()?)?, path.file_name()?.to_owned()))
    }

    fn descriptor(&self, argument: &str) -> Option<DescriptorId> {
        let number = argument.split_once('<')?.0.parse().ok()?;
        Some((number, self.journal.current().find(&self.path(&[argument])?)?))
    }
}

/// Decodes `"PATH"` or `3<PATH>`. `None` for a deleted file, which has a remark after that.
fn decode_path(argument: &str) -> Option<PathBuf> {
    let (_, rest) = argument.split_once(['"', '<'])?;
    Some(OsString::from_vec(decode(rest.strip_suffix(['"', '>'])?)?).into())
}

fn decode(escaped: &str) -> Option<Vec<u8>> {
    let byte = |at| u8::from_str_radix(escaped.get(at + 2..at + 4)?, 16).ok();
    (0..escaped.len()).step_by(4).map(byte).collect()
}
