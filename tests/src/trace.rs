//! Generates unique byte patterns, and searches a process's memory for any fragment of them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;

use data_encoding::HEXLOWER;

use crate::scratch::random_number;

/// The length of a trace's repeating pattern.
const PERIOD: usize = 16;
/// The size and alignment of each comparison.
const WORD: usize = 8;
/// The size of the blocks that are skipped if they are all zeros.
const PAGE: usize = 4096;
/// The amount of memory to read at a time.
const READ_BYTES: usize = 4 << 20;

/// A byte pattern that can be recognized from any fragment of at least `WORD * 2 - 1` bytes,
/// whether raw, hex-encoded or base64-encoded. A value generated from a trace repeats 16 random
/// bytes.
pub struct Trace {
    bytes: Vec<u8>,
    words: BTreeSet<u64>,
    first_bytes: [bool; 256],
}

/// A location at which a fragment was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryMatch {
    /// The region's line from `/proc/PID/maps`.
    pub region: String,
    pub address: u64,
    /// Whether the region is guarded, meaning locked, excluded from dumps, and wiped on fork.
    pub is_guarded: bool,
}

/// A readable region of a process's memory.
pub struct Region {
    pub start: u64,
    pub end: u64,
    pub line: String,
    pub flags: Vec<String>,
}

impl Region {
    /// Returns whether the region has all the flags of guarded pages.
    pub fn is_guarded(&self) -> bool {
        ["lo", "dd", "wf"].iter().all(|required| self.flags.iter().any(|flag| flag == required))
    }
}

/// Returns 16 random printable characters for a trace. The scan searches for hex-encoded fragments
/// that represent only four characters each. With a smaller alphabet, a fragment would sometimes
/// match a constant in the binary.
pub fn random_text() -> String {
    (0..PERIOD).map(|_| char::from(b'!' + u8::try_from(random_number() % 94).unwrap())).collect()
}

impl Default for Trace {
    fn default() -> Self {
        Self::new()
    }
}

impl Trace {
    /// Creates a unique random trace.
    pub fn new() -> Self {
        let [first, second] = [random_number(), random_number()].map(u64::to_le_bytes);
        let pattern = [first, second].concat();
        // Use a multiple of 48 bytes, so that the pattern also repeats evenly in base64.
        Self::from_bytes(&pattern.repeat(9))
    }

    /// Creates a trace from at least 16 known bytes.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        assert!(bytes.len() >= PERIOD, "a shorter trace would cause false matches");
        let lower: String = HEXLOWER.encode(bytes);
        let mut forms = vec![bytes.to_vec(), lower.to_uppercase().into_bytes(), lower.into_bytes()];
        for last_two in [b"+/", b"-_"] {
            forms.extend((0..3).map(|shift| base64(&bytes[shift..], last_two)));
        }
        let windows = forms.iter().flat_map(|form| form.windows(WORD));
        let words: BTreeSet<_> = windows.map(word).collect();
        let mut first_bytes = [false; 256];
        for word in &words {
            first_bytes[usize::from(word.to_le_bytes()[0])] = true;
        }
        Self { bytes: bytes.to_vec(), words, first_bytes }
    }

    /// Returns a value of this length that repeats the pattern.
    pub fn value(&self, length: usize) -> Vec<u8> {
        self.bytes.iter().copied().cycle().take(length).collect()
    }

    /// Returns the offset of the first fragment in `bytes`, which must start on a `WORD` boundary.
    pub fn find_in(&self, bytes: &[u8]) -> Option<usize> {
        let is_match = |chunk: &[u8]| {
            self.first_bytes[usize::from(chunk[0])] && self.words.contains(&word(chunk))
        };
        for (page, start) in bytes.chunks(PAGE).zip((0..).step_by(PAGE)) {
            // Most pages contain only zeros, and can be skipped quickly.
            let find_match = || page.as_chunks::<WORD>().0.iter().position(|word| is_match(word));
            if page != &[0; PAGE][..page.len()]
                && let Some(index) = find_match()
            {
                return Some(start + index * WORD);
            }
        }
        None
    }

    /// Searches all readable memory of a process, and returns the first match in each region.
    pub fn matches_in(&self, pid: u32) -> io::Result<Vec<MemoryMatch>> {
        let memory = File::open(format!("/proc/{pid}/mem"))?;
        let find_match = |region: Region| {
            let address = self.find_in_region(&memory, &region)?;
            Some(MemoryMatch { address, is_guarded: region.is_guarded(), region: region.line })
        };
        Ok(regions(pid)?.into_iter().filter_map(find_match).collect())
    }

    fn find_in_region(&self, memory: &File, region: &Region) -> Option<u64> {
        let mut buffer = vec![0; READ_BYTES];
        let mut address = region.start;
        while address < region.end {
            let length = usize::try_from(region.end - address).ok()?.min(READ_BYTES);
            // The region may have been unmapped, or the kernel may not allow reading it.
            let count =
                memory.read_at(&mut buffer[..length], address).ok().filter(|count| *count > 0)?;
            if let Some(offset) = self.find_in(&buffer[..count]) {
                return Some(address + u64::try_from(offset).ok()?);
            }
            // Reads cover whole pages except at the end, so no word is split between two reads.
            address += u64::try_from(count).ok()?;
        }
        None
    }
}

fn word(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes.try_into().expect("a word has eight bytes"))
}

fn base64(bytes: &[u8], last_two: &[u8; 2]) -> Vec<u8> {
    let alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
    let alphabet = [alphabet.as_slice(), last_two].concat();
    let groups = bytes.as_chunks::<3>().0.iter().map(|group| {
        let bits = group.iter().fold(0, |bits, byte| (bits << 8) | usize::from(*byte));
        [18, 12, 6, 0].map(|shift| alphabet[(bits >> shift) & 63])
    });
    groups.flatten().collect()
}

/// Returns a process's readable memory regions and their flags.
pub fn regions(pid: u32) -> io::Result<Vec<Region>> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps"))?;
    let mut regions: Vec<Region> = Vec::new();
    for line in text.lines() {
        if let Some((start, end)) = parse_address_range(line) {
            regions.push(Region { start, end, line: line.to_owned(), flags: Vec::new() });
        } else if let (Some(flags), Some(last)) =
            (line.strip_prefix("VmFlags:"), regions.last_mut())
        {
            last.flags = flags.split_whitespace().map(str::to_owned).collect();
        }
    }
    let is_readable = |region: &Region| region.line.contains(" r");
    // Skip the kernel's pages, which are the same in every process.
    let is_kernel =
        |region: &Region| ["[vvar", "[vsyscall"].iter().any(|name| region.line.contains(name));
    Ok(regions.into_iter().filter(|region| is_readable(region) && !is_kernel(region)).collect())
}

fn parse_address_range(line: &str) -> Option<(u64, u64)> {
    let (range, _) = line.split_once(' ')?;
    let (start, end) = range.split_once('-')?;
    Some((u64::from_str_radix(start, 16).ok()?, u64::from_str_radix(end, 16).ok()?))
}

/// Returns whether this process can read the memory of `pid`.
pub fn may_read_memory_of(pid: u32) -> bool {
    regions(pid).is_ok() && File::open(format!("/proc/{pid}/mem")).is_ok()
}
