//! Checks architectural rules by scanning the source tree.
//!
//! Crates, and the modules of `txn`, depend only on lower layers. In simulated code, time,
//! randomness, threads and files are accessed only through the injected environment (invariant
//! `injected-environment`), so that a simulation is reproducible from its seed. The documentation
//! must match the sources.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The crates from top to bottom. A crate may depend only on those after it.
const LAYERS: [&str; 18] = [
    "jepsen",
    "server",
    "sql",
    "sql/ddl",
    "sql/exec",
    "sql/system",
    "sql/planner",
    "sql/catalog",
    "sql/expr",
    "sql/parser",
    "sql/types",
    "sql/spatial",
    "txn",
    "txn/types",
    "raft",
    "kv/rocks",
    "kv",
    "kv/macros",
];

/// Returns the name of the package in a directory, without the `cairn-` prefix.
fn package_name(directory: &str) -> String {
    directory.replace('/', "-")
}

/// Returns the directories of all crates except `excluded`.
fn crates_except<const N: usize>(excluded: [&str; N]) -> impl Iterator<Item = &'static str> {
    LAYERS.into_iter().filter(move |name| !excluded.contains(name))
}

/// Returns the workspace root, relative to the package directory in which tests run. A path fixed
/// at compile time could point to another checkout that shares the target directory.
fn workspace_root() -> PathBuf {
    PathBuf::from("..")
}

#[test]
fn dependencies_point_down() {
    let mut violations = Vec::new();
    for (layer, name) in LAYERS.iter().enumerate() {
        let text = fs::read_to_string(workspace_root().join(name).join("Cargo.toml")).unwrap();
        let manifest: toml::Table = toml::from_str(&text).unwrap();
        assert_eq!(manifest["package"]["name"].as_str(), Some(&*format!("cairn-{}", package_name(name))));
        for section in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let Some(dependencies) = manifest.get(section).and_then(toml::Value::as_table) else { continue };
            for dependency in dependencies.keys().filter_map(|key| key.strip_prefix("cairn-")) {
                let dependency_layer =
                    LAYERS.iter().position(|other| package_name(other) == dependency).expect("a known crate");
                if dependency_layer < layer {
                    violations.push(format!("{name} depends on {dependency} ({section})"));
                }
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
    let text = fs::read_to_string(workspace_root().join("Cargo.toml")).unwrap();
    let workspace: toml::Table = toml::from_str(&text).unwrap();
    let mut members: Vec<&str> =
        workspace["workspace"]["members"].as_array().unwrap().iter().filter_map(|v| v.as_str()).collect();
    members.sort_unstable();
    let mut layers = LAYERS;
    layers.sort_unstable();
    assert_eq!(members, layers, "every workspace member is listed in LAYERS");
}

#[test]
fn the_lower_sql_crates_do_not_depend_on_transactions_or_raft() {
    for name in ["txn/types", "sql/types", "sql/parser", "sql/expr"] {
        let text = fs::read_to_string(workspace_root().join(name).join("Cargo.toml")).unwrap();
        let manifest: toml::Table = toml::from_str(&text).unwrap();
        for forbidden in ["cairn-txn", "cairn-raft"] {
            assert!(manifest["dependencies"].get(forbidden).is_none(), "{name} depends on {forbidden}");
        }
    }
}

/// The other crates and their tests then build without a C++ compiler.
#[test]
fn only_the_programs_depend_on_rocksdb() {
    for name in crates_except(["jepsen", "server"]).filter(|name| *name != "kv/rocks") {
        let manifest = fs::read_to_string(workspace_root().join(name).join("Cargo.toml")).unwrap();
        assert!(!manifest.contains("rocks"), "{name}");
    }
}

/// The top-level modules of `txn/src` from top to bottom. A module may depend only on those in its
/// own layer and in later ones.
const TXN_LAYERS: &[&[&str]] = &[
    &["node"],
    &["change_feed"],
    &["history_pin"],
    &["txn"],
    &["gateway"],
    &["shards"],
    &["client"],
    &["leaseholder"],
    &["rpc"],
    &["state", "temporary"],
    &["sequence"],
    &["config"],
    &["cluster_version"],
    &["cancel", "single_flight"],
    &["error"],
    &["proto"],
];

/// The code of a file in `txn/src`, without comment lines and tests.
struct TxnSource {
    path: PathBuf,
    /// The number of modules from the crate root down to this one.
    depth: usize,
    layer: usize,
    code: String,
}

fn txn_layer(module: &str) -> Option<usize> {
    TXN_LAYERS.iter().position(|layer| layer.contains(&module))
}

/// Returns the files of `txn/src`, except the crate root and those that contain only tests.
fn txn_sources() -> Vec<TxnSource> {
    let (root, mut found) = (workspace_root().join("txn/src"), Vec::new());
    for (path, text) in sources(&root) {
        let relative = path.strip_prefix(&root).unwrap().with_extension("");
        let modules: Vec<&str> = relative.to_str().unwrap().trim_end_matches("/mod").split('/').collect();
        let code: String = production_lines(&text).flat_map(|(_, line)| [line, "\n"]).collect();
        if modules != ["lib"] && !code.contains("#[test]") {
            let layer = txn_layer(modules[0]).unwrap_or_else(|| panic!("add {} to TXN_LAYERS", modules[0]));
            found.push(TxnSource { path, depth: modules.len(), layer, code });
        }
    }
    found
}

#[test]
fn txn_imports_point_down() {
    // The crate or module from which the crate root re-exports each name.
    let root = fs::read_to_string(workspace_root().join("txn/src/lib.rs")).unwrap();
    let mut exported = Vec::new();
    for tree in root.split("use ").skip(1) {
        expand_paths("", tree, &mut exported);
    }
    let origins: BTreeMap<&str, &str> = exported
        .iter()
        .filter_map(|path| Some((path.rsplit_once("::")?.1, path.split_once("::")?.0)))
        .collect();

    let mut violations = Vec::new();
    for TxnSource { path: file, depth, layer, code } in txn_sources() {
        let mut paths = Vec::new();
        for to_root in ["crate::".to_owned(), "super::".repeat(depth)] {
            for tree in code.split(&to_root).skip(1) {
                expand_paths("", tree, &mut paths);
            }
        }
        for path in paths {
            let first = path.split("::").next().unwrap();
            let module = origins.get(first).copied().unwrap_or(first);
            if !module.starts_with("cairn_") && txn_layer(module).is_none_or(|other| other < layer) {
                violations.push(format!("{} uses {path} from {module}", file.display()));
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// A layer can add methods to a type of a lower layer, and calling them takes no import. This check
/// goes by name, so it misses a method that shares its name with one that the caller may use.
#[test]
fn txn_method_calls_point_down() {
    let (files, mut violations) = (txn_sources(), Vec::new());
    let layer_of_type = |name: &str| {
        let defines = |file: &&TxnSource| names_after(&file.code, "struct ").any(|other| other == name);
        files.iter().find(defines).map(|file| file.layer)
    };
    // The layer of the type, the layer of the method, and its name.
    let mut methods = Vec::new();
    for file in &files {
        for block in file.code.split("\nimpl ").skip(1).filter_map(|rest| rest.split("\n}").next()) {
            if let Some(type_layer) = block.split_once(" {").and_then(|(name, _)| layer_of_type(name)) {
                methods.extend(names_after(block, "fn ").map(|name| (type_layer, file.layer, name)));
            }
        }
    }
    for file in &files {
        let usable = files.iter().filter(|other| other.layer >= file.layer);
        let usable: BTreeSet<&str> = usable.flat_map(|other| names_after(&other.code, "fn ")).collect();
        for &(type_layer, layer, name) in &methods {
            if (layer + 1..=type_layer).contains(&file.layer)
                && !usable.contains(name)
                && file.code.contains(&format!(".{name}("))
            {
                violations.push(format!("{} calls {name} from {:?}", file.path.display(), TXN_LAYERS[layer]));
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Returns the lines of the `txn` and `gateway` layers, outside `participant/`, that contain any of
/// `patterns`.
fn txn_lines_with(patterns: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    for TxnSource { path, layer, code, .. } in txn_sources() {
        if matches!(TXN_LAYERS[layer], ["txn"] | ["gateway"])
            && !path.iter().any(|part| part == "participant")
        {
            let lines = code.lines().filter(|line| patterns.iter().any(|pattern| line.contains(*pattern)));
            found.extend(lines.map(|line| format!("{}: {}", path.display(), line.trim())));
        }
    }
    found
}

#[test]
fn txn_has_one_read_path() {
    // The steps of `Txn::record_read`, `Txn::adopt_snapshot` and `Txn::confirm`.
    for step in [
        "reads.add_point(",
        "reads.add_span(",
        ".add_referenced(",
        ".add_checked_span(",
        "start_ts.get_or_insert(",
        ".confirm(source",
    ] {
        let lines = txn_lines_with(&[step]);
        assert_eq!(lines.len(), 1, "{step}: {lines:#?}");
    }
    let zeros = txn_lines_with(&["read_ts.is_zero", "start_ts.is_zero", "_ts().is_zero"]);
    assert!(zeros.is_empty(), "ask `Snapshot` whether it has been acquired: {zeros:#?}");
    let tests = txn_lines_with(&[
        ".is_remote",
        ".is_local(",
        "as_remote",
        "as_local(",
        "Participant::Local",
        "Participant::Remote",
        ".direct_leaseholder",
        "Target::Local",
        "Target::Remote",
        ".leaseholder()",
        ".local_leaseholders(",
        ".has_lease",
        ".leads_all_shards(",
        ".serves(",
    ]);
    assert!(tests.len() <= 10, "let `Participant` decide what depends on locality: {tests:#?}");
}

#[test]
fn txn_has_at_most_80_public_methods() {
    let (files, mut methods) = (txn_sources(), Vec::new());
    for file in &files {
        for block in file.code.split("\nimpl Txn {").skip(1).filter_map(|rest| rest.split("\n}").next()) {
            methods.extend(names_after(block, "pub fn ").chain(names_after(block, "pub async fn ")));
        }
    }
    assert!(methods.contains(&"commit") && methods.len() <= 80, "{} methods: {methods:?}", methods.len());
}

/// Returns the identifier after each occurrence of `keyword`.
fn names_after<'a>(code: &'a str, keyword: &'a str) -> impl Iterator<Item = &'a str> {
    code.split(keyword)
        .skip(1)
        .filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next())
}

/// Appends the paths of the `use` tree at the start of `text` to `paths`, each with `prefix`.
/// Returns the text after the tree.
fn expand_paths<'a>(prefix: &str, text: &'a str, paths: &mut Vec<String>) -> &'a str {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_' && c != ':').unwrap_or(text.len());
    let path = format!("{prefix}{}", &text[..end]);
    let Some(mut rest) = text[end..].strip_prefix('{') else {
        paths.push(path);
        return &text[end..];
    };
    loop {
        rest = rest.trim_start_matches([',', ' ', '\n']);
        if let Some(after) = rest.strip_prefix('}') {
            return after;
        }
        rest = expand_paths(&path, rest, paths).trim_start_matches(|c| c != ',' && c != '}');
    }
}

/// Cargo does not discover the test files of these crates, so an undeclared one would never run.
#[test]
fn all_test_files_are_declared() {
    for name in ["kv", "kv/rocks", "raft", "txn"] {
        let directory = workspace_root().join(name).join("tests");
        let main = fs::read_to_string(directory.join("main.rs")).unwrap();
        for (path, _) in sources(&directory).iter().filter(|(path, _)| path.parent() == Some(&directory)) {
            let module = path.file_stem().unwrap().to_string_lossy();
            assert!(module == "main" || main.contains(&format!("mod {module};")), "{}", path.display());
        }
    }
}

/// The simulator refers to limits and safeguards by name, so a rename would silently lose them.
#[test]
fn the_simulator_names_existing_limits_and_safeguards() {
    let read = |path: &Path| fs::read_to_string(workspace_root().join(path)).unwrap();
    let files = crates_except(["jepsen", "server"])
        .flat_map(|name| sources(&workspace_root().join(name).join("src")));
    let code: String = files.map(|(_, text)| text.split_whitespace().collect::<String>()).collect();
    let limits = read(Path::new("jepsen/src/sim/cluster/swarm.rs"));
    for name in names_after(&limits, "(\"").filter(|name| *name == name.to_uppercase()) {
        assert!(code.contains(&format!("tunable!({name})")), "{name}");
    }
    for (name, _) in read(Path::new("jepsen/safeguards.tsv")).lines().filter_map(|line| line.split_once('\t'))
    {
        assert!(code.contains(&format!("safeguard!({name},")), "{name}");
    }
}

/// A switch that is read directly would leave its bug in the shipped binary.
#[test]
fn the_server_builds_without_injected_bugs() {
    for name in crates_except(["jepsen", "kv"]) {
        let text = fs::read_to_string(workspace_root().join(name).join("Cargo.toml")).unwrap();
        let manifest: toml::Table = toml::from_str(&text).unwrap();
        assert!(!manifest["dependencies"].to_string().contains("injected-bugs"), "{name}");
        for (path, text) in sources(&workspace_root().join(name).join("src")) {
            for (number, line) in production_lines(&text) {
                let reads_switch = contains_path(line, "faults.") || contains_path(line, "faults().");
                assert!(!reads_switch, "{}:{number}: use injected!", path.display());
                let sets_switch = path.starts_with("../server/src/cli") && contains_path(line, "faults");
                assert!(!sets_switch, "{}:{number}: no option may set a switch", path.display());
            }
        }
    }
}

/// APIs that only implementations of the environment may use, each with the reason or the
/// replacement.
const FORBIDDEN: &[(&str, &str)] = &[
    ("std::time::Instant", "the monotonic clock: use Clock"),
    ("std::time::SystemTime", "the wall clock: use Clock"),
    ("Instant::now", "the monotonic clock: use Clock"),
    ("SystemTime::now", "the wall clock: use Clock"),
    ("Timestamp::now()", "jiff's wall clock: use Clock"),
    ("Zoned::now()", "jiff's wall clock: use Clock"),
    ("Uuid::new_v4", "entropy: use Rng"),
    ("Uuid::now_v7", "time and entropy: use Clock and Rng"),
    ("std::thread", "threads: use Runtime"),
    ("thread::spawn", "threads: use Runtime"),
    ("thread::sleep", "threads: use Runtime"),
    ("rayon::", "threads: use Runtime"),
    ("tokio::spawn", "tasks: use Runtime"),
    ("tokio::task", "tasks: use Runtime"),
    ("tokio::runtime", "tasks: use Runtime"),
    ("tokio::time", "timers: use Runtime"),
    ("tokio::fs", "files: use Disk"),
    ("tokio::net", "sockets belong to server/"),
    ("tokio::select!", "chooses at random unless biased: use futures' select_biased"),
    ("futures_util::select!", "chooses at random: use select_biased"),
    ("std::fs", "files: use Disk"),
    ("rustix::", "system calls: use the environment"),
    ("SystemClock", "the real clock: use Clock"),
    ("SystemRng", "entropy: use Rng"),
    ("DiskSpace::measure", "the real file system: use StoreVolume"),
    ("NodeFile::open", "the real file system: use NodeFile::load"),
    ("std::net", "sockets belong to server/"),
    ("std::env", "configuration comes from server/"),
    ("rand::", "entropy: use Rng"),
    ("getrandom", "entropy: use Rng"),
    ("RandomState", "randomly seeded hasher"),
    ("thread_rng", "entropy: use Rng"),
];

/// Files that implement part of the environment, and the forbidden APIs that they may use.
const EXCEPTIONS: &[(&str, &[&str])] = &[
    // RocksDB implements `Engine`. It uses real files and its own threads.
    ("kv/rocks/src/lib.rs", &["std::fs"]),
    // The OpenPGP library needs a generator of this crate. Its seed comes from `Rng`.
    ("sql/expr/src/func/contrib/pgcrypto/openpgp/mod.rs", &["rand::"]),
    // The part of `DirectoryVolume` that moves a damaged store.
    ("server/src/repair/quarantine.rs", &["std::fs"]),
];

/// The folders and files of the server that the simulator runs.
const SIMULATED_SERVER_CODE: [&str; 8] = [
    "cluster",
    "connection/registry.rs",
    "monitoring/disk.rs",
    "monitoring/health.rs",
    "node/env.rs",
    "node/layers.rs",
    "node/startup.rs",
    "repair",
];

/// Returns the files of a crate that must be deterministic, with their text.
fn simulated_sources(name: &str) -> Vec<(PathBuf, String)> {
    let root = workspace_root().join(name).join("src");
    let mut files = sources(&root);
    if name == "server" {
        let simulated = SIMULATED_SERVER_CODE.map(|part| root.join(part));
        assert!(simulated.iter().all(|part| part.exists()), "{simulated:?} must exist");
        files.retain(|(path, _)| simulated.iter().any(|part| path.starts_with(part)));
    }
    files
}

#[test]
fn time_randomness_threads_and_files_use_the_environment() {
    let mut violations = Vec::new();
    for name in crates_except(["jepsen"]) {
        for (path, text) in simulated_sources(name) {
            let relative = path.strip_prefix(workspace_root()).unwrap().to_str().unwrap().to_owned();
            let allowed =
                EXCEPTIONS.iter().find(|(file, _)| *file == relative).map_or(&[][..], |(_, pattern)| pattern);
            let lines: Vec<(usize, &str)> = production_lines(&text).collect();
            for (index, &(number, line)) in lines.iter().enumerate() {
                // A biased `select!` is deterministic, so it is allowed (invariant
                // `injected-environment`).
                let biased = lines.get(index + 1).is_some_and(|(_, next)| next.trim() == "biased;");
                if biased && line.trim_end().ends_with("tokio::select! {") {
                    continue;
                }
                // Checking whether a destructor runs during a panic does not affect scheduling.
                let line = &line.replace("std::thread::panicking()", "");
                for (pattern, reason) in FORBIDDEN {
                    if contains_path(line, pattern) && !allowed.contains(pattern) {
                        violations.push(format!("{relative}:{number}: {pattern} ({reason})"));
                    }
                }
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// The iteration order of a hash map differs between runs, so a seed would no longer reproduce a
/// simulation.
#[test]
fn hash_maps_are_not_iterated() {
    let mut violations = Vec::new();
    for name in crates_except(["jepsen"]) {
        for (path, text) in simulated_sources(name) {
            let relative = path.strip_prefix(workspace_root()).unwrap().to_str().unwrap().to_owned();
            let lines: Vec<(usize, &str)> = production_lines(&text).collect();
            let maps: BTreeMap<String, usize> = lines
                .iter()
                .filter(|(_, line)| {
                    ["HashMap<", "HashSet<", "HashMap::", "HashSet::"].iter().any(|map| line.contains(map))
                })
                .filter_map(|(number, line)| Some((declared_name(line)?, *number)))
                .collect();
            for (number, line) in &lines {
                for map in maps.keys() {
                    let iterated = [
                        ".iter()",
                        ".iter_mut()",
                        ".keys()",
                        ".values()",
                        ".values_mut()",
                        ".drain()",
                        ".into_iter()",
                        ".retain(",
                    ]
                    .iter()
                    .any(|call| contains_path(line, &format!("{map}{call}")));
                    // If the order does not matter, as for a sum, a maximum or a sort, the line
                    // must say so with an `order:` comment.
                    if iterated && !line.contains("order:") {
                        violations.push(format!("{relative}:{number}: {}", line.trim()));
                    }
                }
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Returns the name of the field, variable or parameter that `line` declares.
fn declared_name(line: &str) -> Option<String> {
    let line = line.trim_start();
    if line.starts_with("use ") || line.starts_with("fn ") || line.contains("fn ") {
        return None;
    }
    let line =
        line.trim_start_matches("pub(crate) ").trim_start_matches("pub(super) ").trim_start_matches("pub ");
    let line = line.trim_start_matches("let ").trim_start_matches("mut ");
    let name: String = line.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect();
    let rest = line[name.len()..].trim_start();
    (!name.is_empty() && (rest.starts_with(':') && !rest.starts_with("::") || rest.starts_with('=')))
        .then_some(name)
}

/// Returns whether `line` contains `pattern` other than as the suffix of a longer identifier.
fn contains_path(line: &str, pattern: &str) -> bool {
    line.match_indices(pattern).any(|(index, _)| {
        !line[..index].chars().next_back().is_some_and(|c| c.is_ascii_alphanumeric() || c == '_')
    })
}

/// Returns the numbered lines of a source file, without comment lines and the trailing test module.
fn production_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines()
        .enumerate()
        .map(|(index, line)| (index + 1, line))
        .take_while(|(_, line)| line.trim() != "#[cfg(test)]")
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
}

fn sources(directory: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    let mut entries: Vec<PathBuf> =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    for path in entries {
        if path.is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            found.push((path, text));
        }
    }
    found
}

#[test]
fn source_scanner_recognizes_patterns() {
    assert!(contains_path("use std::time::Instant;", "std::time::Instant"));
    assert!(!contains_path("operand::x", "rand::"));
    assert_eq!(declared_name("    pub waiting: HashMap<u64, Waiter>,").as_deref(), Some("waiting"));
    assert_eq!(declared_name("let mut seen = HashSet::new();").as_deref(), Some("seen"));
    let mut paths = Vec::new();
    assert_eq!(expand_paths("", "a::{b as c,\n d::{e, f},\n};", &mut paths), ";");
    assert_eq!(paths, ["a::b", "a::d::e", "a::d::f"]);
    assert_eq!(production_lines("a\n// b\n#[cfg(test)]\nc").count(), 1);
}

/// Directories of build output, data and third-party code that a checkout may contain.
const UNTRACKED: [&str; 4] = ["target", "node_modules", "cairn-data", "jepsen-out"];

#[test]
fn every_invariant_names_a_check_that_exists() {
    let page = fs::read_to_string(workspace_root().join("docs/design/invariants.md")).unwrap();
    let files = repository_files(&workspace_root(), "rs");
    let code: String = files.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    for section in page.split("\n### ").skip(1) {
        let name = section.lines().next().unwrap();
        let item = section.split("\n- ").find(|item| item.starts_with("**Checked by:**"));
        let item = item.unwrap_or_else(|| panic!("{name} names no check")).replace("\n  ", " ");
        for rule in item.split('"').skip(1).step_by(2) {
            assert!(code.contains(&format!("\"{rule}\"")), "{name}: there is no rule \"{rule}\"");
        }
    }
}

#[test]
fn cited_invariants_are_documented() {
    let page = fs::read_to_string(workspace_root().join("docs/design/invariants.md")).unwrap();
    let sections: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    let mut violations = Vec::new();
    for path in repository_files(&workspace_root(), "rs") {
        for name in cited_invariants(&fs::read_to_string(&path).unwrap()) {
            if !sections.contains(&name.as_str()) {
                violations.push(format!("{}: {name} has no section in invariants.md", path.display()));
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn documents_refer_to_existing_files() {
    let mut violations = Vec::new();
    for path in repository_files(&workspace_root(), "md") {
        let (code_spans, links) = markdown_references(&fs::read_to_string(&path).unwrap());
        for span in code_spans {
            if is_repository_path(&span) && !workspace_root().join(&span).exists() {
                violations.push(format!("{}: no such path: {span}", path.display()));
            }
        }
        for link in links {
            let file = link.split_once('#').map_or(link.as_str(), |(file, _)| file);
            let is_relative = !file.is_empty() && !file.contains(':');
            if is_relative && !path.parent().unwrap().join(file).exists() {
                violations.push(format!("{}: broken link: {link}", path.display()));
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// mdBook silently omits a page that its table of contents does not list.
#[test]
fn the_manual_lists_every_page() {
    let docs = workspace_root().join("docs");
    let summary = docs.join("SUMMARY.md");
    let (_, links) = markdown_references(&fs::read_to_string(&summary).unwrap());
    let mut missing = repository_files(&docs, "md");
    missing.retain(|page| *page != summary && !links.iter().any(|link| docs.join(link) == *page));
    assert!(missing.is_empty(), "add these pages to docs/SUMMARY.md: {missing:#?}");
}

/// Returns the files below `directory` that have `extension`, except hidden and untracked ones.
fn repository_files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
        if name.starts_with('.') || UNTRACKED.contains(&name.as_str()) {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            found.extend(repository_files(&path, extension));
        } else if path.extension().is_some_and(|other| other == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Returns the hyphenated names in backticks that follow the word "invariant" or "invariants". A
/// citation may list several names and may continue on the next comment line.
fn cited_invariants(source: &str) -> Vec<String> {
    let lines: Vec<&str> = source.lines().map(|line| line.trim_start_matches([' ', '/', '!'])).collect();
    let text = lines.join(" ").replace("Invariant", "invariant");
    let mut names = Vec::new();
    for citation in text.split("invariant").skip(1) {
        let mut rest = citation.strip_prefix('s').unwrap_or(citation);
        while let Some((name, after)) = rest.strip_prefix(" `").and_then(|quoted| quoted.split_once('`')) {
            if name.contains('-') && name.chars().all(|c| c.is_ascii_lowercase() || c == '-') {
                names.push(name.to_owned());
            }
            rest = after.trim_start_matches(',').trim_start_matches(" and");
        }
    }
    names
}

/// Returns the code spans and the link targets of a Markdown document, outside fenced code blocks.
fn markdown_references(document: &str) -> (Vec<String>, Vec<String>) {
    let (mut code_spans, mut links) = (Vec::new(), Vec::new());
    for paragraph in document.split("```").step_by(2).flat_map(|prose| prose.split("\n\n")) {
        code_spans.extend(paragraph.split('`').skip(1).step_by(2).map(str::to_owned));
        for text in paragraph.split('`').step_by(2) {
            let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
            links.extend(targets.map(|(target, _)| target.to_owned()));
        }
    }
    (code_spans, links)
}

/// Returns whether a code span is meant as a path from the repository root: it starts with a
/// top-level directory, or names a Rust file in some directory.
fn is_repository_path(span: &str) -> bool {
    let Some((first, _)) = span.split_once('/') else { return false };
    let is_plain = span.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c));
    if !is_plain || ["", ".", ".."].contains(&first) || UNTRACKED.contains(&first) {
        return false;
    }
    span.ends_with(".rs") || workspace_root().join(first).is_dir()
}

#[test]
fn documentation_scanners_recognize_references() {
    let comment = "// See (invariants `clock-bound`,\n    /// `gc-threshold` and `record-decides`).";
    assert_eq!(cited_invariants(comment), ["clock-bound", "gc-threshold", "record-decides"]);
    assert!(cited_invariants("// The invariant `a < b` holds.").is_empty());

    let (code_spans, links) = markdown_references("[`a`](b.md#c) `d[0](e)`\n```\n`f` [g](h)\n```\n");
    assert_eq!(code_spans, ["a", "d[0](e)"]);
    assert_eq!(links, ["b.md#c"]);

    assert!(is_repository_path("kv/missing") && is_repository_path("missing/mod.rs"));
    assert!(!is_repository_path("/metrics") && !is_repository_path("Europe/Paris"));
}
