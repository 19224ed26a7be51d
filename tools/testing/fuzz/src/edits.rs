//! Inputs for targets that read files. The files are large and mostly zeros, so the input is a list
//! of edits instead.
//!
//! The first byte selects one of the target's prepared sets of files. The second one has flags
//! ([`FIX_CHECKSUMS`]). Each edit has [`EDIT_BYTES`]: the file, the kind of change, the position
//! and a number. Any bytes are a valid list.

use fastrand::Rng;

use super::FuzzOutcome;
use super::mutate::{list, number};
use super::target::FuzzTarget;

/// Bytes before the edits.
const HEAD_BYTES: usize = 2;
const EDIT_BYTES: usize = 12;
/// Further edits are ignored.
const EDITS_MAX: usize = 24;
/// Flag: after the edits, the target corrects the checksums.
const FIX_CHECKSUMS: u8 = 1;

/// Code that reads files, which the inputs edit.
pub struct FileTarget<S> {
    pub name: &'static str,
    pub about: &'static str,
    /// The prepared sets of files, with their contents for comparisons.
    pub sets: Vec<S>,
    /// Edits a copy of a set, and runs the code with it.
    pub run: fn(&S, &Edits<'_>) -> FuzzOutcome,
}

impl<S> FuzzTarget for FileTarget<S> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn about(&self) -> &'static str {
        self.about
    }

    /// Returns inputs without edits for each set of files, with and without [`FIX_CHECKSUMS`].
    fn seeds(&self) -> Vec<Vec<u8>> {
        let sets = u8::try_from(self.sets.len()).expect("invariant: there are few sets");
        (0..sets).flat_map(|set| [vec![set, 0], vec![set, FIX_CHECKSUMS]]).collect()
    }

    fn mutate(&self, input: &mut Vec<u8>, other: &[u8], random: &mut Rng) {
        mutate(input, other, random);
    }

    fn run(&self, input: &[u8]) -> FuzzOutcome {
        let edits = Edits::read(input, self.sets.len());
        (self.run)(&self.sets[edits.set], &edits)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EditedFile {
    pub name: String,
    pub bytes: Vec<u8>,
}

/// A decoded input.
#[derive(Clone, Debug)]
pub struct Edits<'a> {
    /// Index of the set of files.
    set: usize,
    pub fixes_checksums: bool,
    edits: &'a [[u8; EDIT_BYTES]],
}

impl<'a> Edits<'a> {
    /// Decodes an input for a target with `sets` sets of files.
    fn read(input: &'a [u8], sets: usize) -> Self {
        let (&[set, flags], rest) =
            input.split_first_chunk::<HEAD_BYTES>().unwrap_or((&[0, 0], &[]));
        let (edits, _) = rest.as_chunks::<EDIT_BYTES>();
        let edits = edits.get(..EDITS_MAX).unwrap_or(edits);
        Self {
            set: usize::from(set) % sets.max(1),
            fixes_checksums: flags & FIX_CHECKSUMS != 0,
            edits,
        }
    }

    /// Whether the files can have other contents than before and still be valid.
    pub fn can_forge(&self) -> bool {
        self.fixes_checksums && !self.edits.is_empty()
    }

    /// Applies the edits. `places` returns the offsets of data in a file. Half of the edits are
    /// near one of these, because most of a file is zeros.
    pub fn apply(&self, files: &mut Vec<EditedFile>, places: impl Fn(&EditedFile) -> Vec<usize>) {
        for edit in self.edits {
            if files.is_empty() {
                return;
            }
            Edit::read(edit).apply(files, &places);
        }
    }
}

struct Edit {
    file: usize,
    what: u8,
    /// Whether `at` is relative to one of the places.
    at_place: bool,
    place: usize,
    at: usize,
    number: u64,
}

impl Edit {
    fn read(bytes: &[u8; EDIT_BYTES]) -> Self {
        let [file, what, p0, p1, a0, a1, a2, n0, n1, n2, n3, wide] = *bytes;
        let low = u32::from_le_bytes([n0, n1, n2, n3]);
        let number = match wide % 4 {
            0 => u64::from(low),
            1 => u64::from(low) << 32 | u64::from(low),
            2 => i64::from(low.cast_signed()).cast_unsigned(),
            _ => number(&mut Rng::with_seed(u64::from(low))),
        };
        Self {
            file: usize::from(file),
            what: what & 0x1f,
            at_place: what & 0x80 == 0,
            place: usize::from(u16::from_le_bytes([p0, p1])),
            at: usize::from(u16::from_le_bytes([a0, a1])) | usize::from(a2) << 16,
            number,
        }
    }

    fn apply(&self, files: &mut Vec<EditedFile>, places: &impl Fn(&EditedFile) -> Vec<usize>) {
        let which = self.file % files.len();
        match self.what {
            // Edits of whole files have few numbers, so that they are rare.
            0 => {
                files.remove(which);
            }
            1 => {
                let from = self.place % files.len();
                files[which].bytes = files[from].bytes.clone();
            }
            2 => {
                let mut copy = files[which].clone();
                copy.name.push_str(".copy");
                files.push(copy);
            }
            3 => {
                let other = self.place % files.len();
                let name = std::mem::take(&mut files[which].name);
                files[which].name = std::mem::replace(&mut files[other].name, name);
            }
            _ => {
                let begin = self.begin(&files[which], places);
                self.edit(&mut files[which].bytes, begin);
            }
        }
    }

    fn begin(&self, file: &EditedFile, places: &impl Fn(&EditedFile) -> Vec<usize>) -> usize {
        let length = file.bytes.len().max(1);
        if !self.at_place {
            return self.at % length;
        }
        let places = places(file);
        if places.is_empty() {
            return self.at % length;
        }
        // Stay near the place, because the headers there are short.
        (places[self.place % places.len()] + self.at % 256) % length
    }

    fn edit(&self, bytes: &mut Vec<u8>, begin: usize) {
        let length = 1 + usize::try_from(self.number % 700).unwrap_or_default();
        let end = (begin + length).min(bytes.len());
        match self.what {
            4 => bytes.truncate(begin),
            5 => bytes.resize(bytes.len() + length, 0),
            6 | 7 => bytes[begin.min(end)..end].fill(0),
            8 | 9 => {
                // Copy another part of the file, like a misdirected write.
                let from = self.place % bytes.len().max(1);
                let copied = bytes[from..(from + length).min(bytes.len())].to_vec();
                let end = (begin + copied.len()).min(bytes.len());
                bytes[begin.min(end)..end].copy_from_slice(&copied[..end - begin.min(end)]);
            }
            10..16 => {
                if let Some(byte) = bytes.get_mut(begin) {
                    *byte ^= 1 << (self.number % 8);
                }
            }
            what => {
                let width = [1, 2, 4, 8][usize::from(what) % 4];
                let number = self.number.to_le_bytes();
                for (byte, new) in bytes.iter_mut().skip(begin).zip(&number[..width]) {
                    *byte = *new;
                }
            }
        }
    }
}

/// Changes a list of edits.
fn mutate(input: &mut Vec<u8>, other: &[u8], random: &mut Rng) {
    input.resize(input.len().max(HEAD_BYTES), 0);
    let head: Vec<u8> = input.drain(..HEAD_BYTES).collect();
    let (edits, _) = input.as_chunks::<EDIT_BYTES>();
    let mut edits = edits.to_vec();
    let mut head = [head[0], head[1]];
    match random.u8(..12) {
        0 => head = [random.u8(..8), random.u8(..2)],
        1 => head[1] ^= FIX_CHECKSUMS,
        2 => {
            let (others, _) = other.get(HEAD_BYTES..).unwrap_or_default().as_chunks::<EDIT_BYTES>();
            list(&mut edits, others, random);
        }
        3..6 if !edits.is_empty() => {
            let at = random.usize(..edits.len());
            edits[at][random.usize(..EDIT_BYTES)] = random.u8(..);
        }
        _ if edits.len() < EDITS_MAX => edits.push(fresh(random)),
        _ => edits.truncate(random.usize(..edits.len())),
    }
    *input = head.into_iter().chain(edits.into_iter().flatten()).collect();
}

fn fresh(random: &mut Rng) -> [u8; EDIT_BYTES] {
    let mut edit = [0; EDIT_BYTES];
    random.fill(&mut edit);
    // One in eight edits changes whole files.
    if random.u8(..8) > 0 && edit[1] & 0x1f < 4 {
        edit[1] |= 0x10;
    }
    if random.bool() {
        // Small numbers are more similar to those in the files.
        edit[8..11].fill(0);
    }
    edit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_inputs_are_valid_edits() {
        let mut random = Rng::with_seed(3);
        let mut input = Vec::new();
        let file = |name: &str| EditedFile { name: name.to_owned(), bytes: vec![7; 3000] };
        let files = vec![file("a"), file("b")];
        let mut changed = 0;
        for _ in 0..3000 {
            let other = input.clone();
            mutate(&mut input, &other, &mut random);
            let edits = Edits::read(&input, 3);
            let mut copy = files.clone();
            edits.apply(&mut copy, |file| (0..file.bytes.len()).step_by(100).collect());
            changed += usize::from(copy != files);
        }
        assert!(changed > 2500, "{changed}");
        Edits::read(&[], 1).apply(&mut Vec::new(), |_| Vec::new());
    }
}
