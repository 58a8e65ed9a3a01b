//! Keeps the documentation true: runs its examples and generates its reference pages.

mod examples;
mod reference;
mod terminal;

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the path of a file in the repository. Tests run in the package directory.
fn repository_path(path: &str) -> PathBuf {
    Path::new("..").join(path)
}

/// Returns the files under `directory` that have the given extension, sorted by path.
fn files_under(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_under(&path, extension));
        } else if path.extension().is_some_and(|found| found == extension) {
            files.push(path);
        }
    }
    files.sort();
    files
}
