//! Files of JSON lines with a bounded size. They are never synced, and a reader skips the lines
//! that it does not understand, so no content can keep a node of any version from starting.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// `NAME.jsonl`, which replaces `NAME.old.jsonl` once it has reached `max_bytes`.
pub struct RotatingFile {
    pub name: &'static str,
    pub max_bytes: u64,
}

impl RotatingFile {
    /// Passes all readable records to `visit`, oldest first.
    pub fn read<T: DeserializeOwned>(&self, directory: &Path, mut visit: impl FnMut(T)) {
        for path in self.paths(directory) {
            let Ok(file) = File::open(path) else { continue };
            for line in BufReader::new(file).split(b'\n').map_while(Result::ok) {
                if let Ok(record) = serde_json::from_slice::<T>(&line) {
                    visit(record);
                }
            }
        }
    }

    /// Appends `records`. Creates `directory` if it is missing, but not its parent.
    pub fn append<T: Serialize>(&self, directory: &Path, records: &[T]) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        if !directory.exists() {
            fs::create_dir(directory)?;
        }
        let [old, current] = self.paths(directory);
        let mut file = File::options().read(true).append(true).create(true).open(&current)?;
        let length = file.metadata()?.len();
        // A crash or a full disk may have left a partial line.
        let mut last = *b"\n";
        if length > 0 {
            file.read_exact_at(&mut last, length - 1)?;
        }
        let mut lines = if last[0] == b'\n' { Vec::new() } else { b"\n".to_vec() };
        for record in records {
            serde_json::to_writer(&mut lines, record)?;
            lines.push(b'\n');
        }
        file.write_all(&lines)?;
        if length + lines.len() as u64 >= self.max_bytes { fs::rename(current, old) } else { Ok(()) }
    }

    fn paths(&self, directory: &Path) -> [PathBuf; 2] {
        ["old.jsonl", "jsonl"].map(|extension| directory.join(format!("{}.{extension}", self.name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_records_and_partial_lines_are_dropped() {
        let root = tempfile::tempdir().unwrap();
        let file = RotatingFile { name: "numbers", max_bytes: 12 };
        let read = || {
            let mut numbers = Vec::new();
            file.read(root.path(), |number: u32| numbers.push(number));
            numbers
        };
        for number in 10..19 {
            file.append(root.path(), &[number]).unwrap();
        }
        assert_eq!(read(), [14, 15, 16, 17, 18]);
        fs::write(root.path().join("numbers.jsonl"), b"18\n{\xff").unwrap();
        file.append(root.path(), &[19]).unwrap();
        assert_eq!(read(), [14, 15, 16, 17, 18, 19]);
    }
}
