//! Writes and verifies the files that store the log of secret opens. Each JSON line has a digest of
//! itself and all earlier lines. The newest file is `opens.jsonl`, and the previous one is
//! `opens.1.jsonl`.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use coffer_core::id::{ServiceId, TaskId};
use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::{OpenDetails, OpenLogEntry};

/// A file is rotated once it exceeds this size.
const FILE_BYTES: u64 = 8 << 20;
/// The number of files to keep, enough for about half a million records.
pub(super) const FILES_KEPT: usize = 16;
/// The initial digest that the first line is chained to.
const CHAIN_START: &str = "";

pub(super) struct Files {
    directory: PathBuf,
    file: File,
    bytes: u64,
    number: u64,
    chain: String,
    /// The number of lines lost to write errors.
    lost: u64,
}

pub(super) fn path(directory: &Path, age: usize) -> PathBuf {
    directory.join(if age == 0 { "opens.jsonl".to_owned() } else { format!("opens.{age}.jsonl") })
}

fn open(directory: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path(directory, 0))
}

impl Files {
    /// Opens the log for appending after any existing records.
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(directory)?;

        let mut number = 0;
        let mut chain = CHAIN_START.to_owned();
        // Read the previous file (age 1) first, because the newest may have no complete line yet.
        for age in [1, 0] {
            let Ok(file) = File::open(path(directory, age)) else { continue };
            // Ignore a line that was truncated by a crash, and continue the chain from the last
            // complete one.
            let lines = BufReader::new(file).split(b'\n').map_while(Result::ok);
            for (record, digest) in lines.filter_map(|line| parse_line(&line)) {
                (number, chain) = (record.number, digest);
            }
        }

        let mut file = open(directory)?;
        let mut bytes = file.metadata()?.len();
        // Terminate a partial line, or it would corrupt the next one.
        if bytes > 0 && !ends_with_newline(&path(directory, 0))? {
            // If the disk is full, the next write also fails and reports the loss.
            bytes += u64::from(file.write_all(b"\n").is_ok());
        }

        Ok(Self { directory: directory.to_owned(), file, bytes, number, chain, lost: 0 })
    }

    /// Numbers and writes records, each given as its time, details and number of opens. Returns
    /// the written entries. If the write fails, it logs the loss and returns no entries.
    pub(super) fn write(
        &mut self,
        records: impl Iterator<Item = (Timestamp, OpenDetails, u64)>,
    ) -> Vec<OpenLogEntry> {
        let mut lines = String::new();
        let mut numbered = Vec::new();
        let previous_number = self.number;
        let previous_chain = self.chain.clone();
        for (timestamp, details, times) in records {
            self.number += 1;
            let record = OpenLogEntry { number: self.number, at: timestamp, details, times };
            let (line, chain) = encode_line(&record, &self.chain);
            lines.push_str(&line);
            lines.push('\n');
            self.chain = chain;
            numbered.push(record);
        }

        if let Err(error) = self.append(lines.as_bytes()) {
            // Remove any partial write, because the next records reuse these numbers.
            self.file.set_len(self.bytes).ok();
            // Roll the chain back to match the file.
            self.number = previous_number;
            self.chain = previous_chain;
            self.lost += saturate::<u64>(numbered.len());
            tracing::error!(
                %error, lost = self.lost,
                "cannot write the log of secret opens; records are being lost"
            );
            return Vec::new();
        }
        numbered
    }

    fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.bytes > FILE_BYTES {
            let existing_ages =
                (0..FILES_KEPT - 1).rev().filter(|age| path(&self.directory, *age).exists());
            for age in existing_ages {
                std::fs::rename(path(&self.directory, age), path(&self.directory, age + 1))?;
            }
            (self.file, self.bytes) = (open(&self.directory)?, 0);
        }
        self.file.write_all(lines)?;
        self.bytes += saturate::<u64>(lines.len());
        Ok(())
    }
}

fn ends_with_newline(path: &Path) -> io::Result<bool> {
    use std::io::{Read, Seek, SeekFrom};
    let mut file = File::open(path)?;
    file.seek(SeekFrom::End(-1))?;
    let mut last = [0];
    file.read_exact(&mut last)?;
    Ok(last == *b"\n")
}

/// Returns a record's JSON line and its digest, which covers `previous` and all other fields.
fn encode_line(record: &OpenLogEntry, previous: &str) -> (String, String) {
    let OpenLogEntry { number, at: timestamp, details, times } = record;
    let OpenDetails { task, service, object, version, pid, uid, program, is_refused, reader, gap } =
        details;
    let outcome = if *is_refused {
        "refused"
    } else if gap.is_empty() {
        "opened"
    } else {
        "gap"
    };
    let mut line = json!({
        "Number": number,
        "Time": timestamp.to_string(),
        "At": timestamp.nanos(),
        "Task": task.to_string(),
        "Service": service.map_or_else(String::new, |service| service.to_string()),
        "Object": object,
        "Version": version,
        "PID": pid,
        "UID": uid,
        "Program": program,
        "Outcome": outcome,
        "Times": times,
    });

    // These fields are left out when they are empty.
    for (name, text) in [("Reader", reader), ("Gap", gap)] {
        if !text.is_empty() {
            line[name] = text.as_str().into();
        }
    }

    let chain = chain_digest(previous, &line.to_string());
    line["Chain"] = chain.as_str().into();
    (line.to_string(), chain)
}

fn chain_digest(previous: &str, line: &str) -> String {
    let digest = digest(&SHA256, [previous, line].concat().as_bytes());
    HEXLOWER.encode(digest.as_ref())
}

/// Parses a line into a record and its digest.
pub(super) fn parse_line(line: &[u8]) -> Option<(OpenLogEntry, String)> {
    let line: Value = serde_json::from_slice(line).ok()?;
    let text = |name: &str| line.get(name)?.as_str();
    let number = |name: &str| line.get(name)?.as_u64();
    let details = OpenDetails {
        task: TaskId::parse(text("Task")?).ok()?,
        service: ServiceId::parse(text("Service")?).ok(),
        object: text("Object")?.to_owned(),
        version: number("Version")?,
        pid: number("PID")?.try_into().ok()?,
        uid: number("UID")?.try_into().ok()?,
        program: text("Program")?.to_owned(),
        is_refused: text("Outcome")? == "refused",
        reader: text("Reader").unwrap_or_default().to_owned(),
        gap: text("Gap").unwrap_or_default().to_owned(),
    };
    let timestamp = Timestamp::from_nanos(number("At")?);
    let record =
        OpenLogEntry { number: number("Number")?, at: timestamp, details, times: number("Times")? };
    Some((record, text("Chain")?.to_owned()))
}

/// Checks the chain from the oldest file to the newest. Returns the first and last record numbers,
/// which are 0 if the log is empty. Fails as soon as `should_continue` returns false.
pub(super) fn verify(
    directory: &Path,
    should_continue: &dyn Fn() -> bool,
) -> Result<(u64, u64), String> {
    let mut first = 0;
    let mut last = 0_u64;
    // The oldest line cannot be checked, because its predecessor has been deleted.
    let mut previous_chain: Option<String> = None;

    for age in (0..FILES_KEPT).rev() {
        let path = path(directory, age);
        let Ok(file) = File::open(&path) else { continue };
        for (line_number, line) in (1..).zip(BufReader::new(file).split(b'\n')) {
            if !should_continue() {
                return Err("verification was canceled".to_owned());
            }

            let location = || format!("{} at line {line_number}", path.display());
            let line = line.map_err(|error| format!("{}: {error}", location()))?;
            let Some((record, chain)) = parse_line(&line) else {
                // The line was truncated by a crash or corrupted. If it was part of the chain, the
                // next line fails the check.
                continue;
            };

            let expected = previous_chain.map(|digest| encode_line(&record, &digest));
            let is_chained = expected.is_none_or(|(_, expected_chain)| expected_chain == chain);
            let is_next = last == 0 || last.checked_add(1) == Some(record.number);
            if !is_chained || !is_next {
                let problem =
                    "the hash chain is broken; a record was changed, removed or reordered";
                return Err(format!("{}: {problem}", location()));
            }

            if first == 0 {
                first = record.number;
            }
            last = record.number;
            previous_chain = Some(chain);
        }
    }

    Ok((first, last))
}
