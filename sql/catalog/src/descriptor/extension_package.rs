//! The control files and scripts from which extensions are created.
//!
//! PostgreSQL reads them from a directory of its server. Here each file is a descriptor that all
//! databases share, so every node has the same files, and a backup of the cluster includes them.
//! Their formats are those of "Packaging Related Objects into an Extension" in the PostgreSQL
//! manual.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_sql_types::text::parse_bool;
use cairn_sql_types::{Result, SqlError, SqlState};

use super::extension::{AVAILABLE, BUILT_IN, Extension};
use crate::object_index::ObjectKey;
use crate::{Catalog, Descriptor, ObjectHeader};

/// Maximum size of a file. Its descriptor must fit in one command.
const MAX_FILE_BYTES: usize = 2 << 20;

/// Maximum length of the name of an extension or a version.
const MAX_NAME_BYTES: usize = 63;

/// A control file or script. The descriptor has the name of the file.
#[derive(Clone, Debug)]
pub struct ExtensionFileDesc {
    pub header: ObjectHeader,
    pub contents: String,
}

/// The parameters of a control file.
#[derive(Clone, Debug, Default)]
pub struct ExtensionControl {
    pub default_version: Option<String>,
    pub comment: Option<String>,
    pub module_pathname: Option<String>,
    pub schema: Option<String>,
    pub requires: Vec<String>,
    pub no_relocate: Vec<String>,
    pub superuser: bool,
    pub trusted: bool,
    pub relocatable: bool,
}

/// An installation script, or an update script if it has a version to start `from`.
#[derive(Clone, Copy, Debug)]
pub struct ExtensionScript<'a> {
    pub from: Option<&'a str>,
    pub to: &'a str,
    pub sql: &'a str,
}

/// The files of one available extension. A built-in extension appears to have them too.
#[derive(Debug)]
pub struct ExtensionPackage<'a> {
    pub name: &'a str,
    /// The primary control file.
    pub control: ExtensionControl,
    /// The secondary control files, by version.
    overrides: BTreeMap<&'a str, &'a str>,
    scripts: Vec<ExtensionScript<'a>>,
}

impl ExtensionFileDesc {
    /// Checks a new file. Fails with 22023 if it has an invalid name, with 42710 if it belongs to a
    /// built-in extension, with 54000 if it is too large, and with 42601 for a bad control file.
    pub fn validate(name: &str, contents: &str) -> Result<()> {
        let (parts, suffix) = split_file_name(name);
        let is_name = |part: &&str| {
            (1..=MAX_NAME_BYTES).contains(&part.len())
                && part.trim_matches('-') == *part
                && !part.contains(['/', '\\'])
        };
        if !matches!((suffix, parts.len()), ("control", 1 | 2) | ("sql", 2 | 3)) || !parts.iter().all(is_name)
        {
            let message = format!("invalid extension file name \"{name}\"");
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
                .hint("Use name.control, name--version.control, name--version.sql or name--old--new.sql."));
        }
        if built_in_extensions().any(|extension| extension.name == parts[0]) {
            let message = format!("extension \"{}\" is built in", parts[0]);
            return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
        }
        if contents.len() > MAX_FILE_BYTES {
            let message = format!("extension file \"{name}\" exceeds {MAX_FILE_BYTES} bytes");
            return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
        }
        if suffix == "control" {
            ExtensionControl::default().with_file(name, contents)?;
        }
        Ok(())
    }
}

impl Catalog {
    /// Returns the extension files in OID order.
    pub fn extension_files(&self) -> impl Iterator<Item = &Arc<ExtensionFileDesc>> {
        self.objects_with(ObjectKey::Container(0)).filter_map(Descriptor::as_extension_file)
    }

    /// Returns all available extensions.
    pub fn extension_packages(&self) -> Vec<ExtensionPackage<'_>> {
        let mut names: Vec<&str> = built_in_extensions().map(|extension| extension.name).collect();
        names.extend(self.extension_files().filter_map(|file| file.name.strip_suffix(".control")));
        names.into_iter().filter_map(|name| self.extension_package(name).ok()).collect()
    }

    /// Finds an available extension. Fails with 0A000 if it has no primary control file.
    pub fn extension_package<'a>(&'a self, name: &'a str) -> Result<ExtensionPackage<'a>> {
        if let Some(extension) = built_in_extensions().find(|extension| extension.name == name) {
            return Ok(ExtensionPackage::built_in(extension));
        }
        let (mut control, mut overrides, mut scripts) = (None, BTreeMap::new(), Vec::new());
        for file in self.extension_files() {
            let ((parts, suffix), contents) = (split_file_name(&file.name), file.contents.as_str());
            match (suffix, &parts[1..]) {
                _ if parts[0] != name => {}
                ("control", &[]) => {
                    let defaults = ExtensionControl { superuser: true, ..ExtensionControl::default() };
                    control = Some(defaults.with_file(&file.name, contents)?);
                }
                ("control", &[version]) => {
                    overrides.insert(version, contents);
                }
                ("sql", &[to]) => scripts.push(ExtensionScript { from: None, to, sql: contents }),
                ("sql", &[from, to]) => scripts.push(ExtensionScript { from: Some(from), to, sql: contents }),
                _ => {}
            }
        }
        let control = control.ok_or_else(|| {
            SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, format!("extension \"{name}\" is not available"))
                .hint("If it is written in SQL, a superuser can install its files with \"cairn extension install\".")
        })?;
        Ok(ExtensionPackage { name, control, overrides, scripts })
    }
}

impl<'a> ExtensionPackage<'a> {
    /// Returns all versions that the names of its scripts mention.
    pub fn versions(&self) -> BTreeSet<&'a str> {
        self.scripts.iter().flat_map(|script| script.from.into_iter().chain([script.to])).collect()
    }

    /// Returns the parameters for one version. Fails with 42601 if its two control files conflict.
    pub fn control_of(&self, version: &str) -> Result<ExtensionControl> {
        let contents = self.overrides.get(version).copied().unwrap_or_default();
        self.control.clone().with_file(&format!("{}--{version}.control", self.name), contents)
    }

    /// Returns the shortest sequence of scripts for each version that can be reached from the
    /// version `start`, or by a new installation if that is `None`.
    pub fn paths_from(&self, start: Option<&'a str>) -> BTreeMap<&'a str, Vec<ExtensionScript<'a>>> {
        let mut paths = BTreeMap::new();
        let mut level: Vec<(Option<&str>, Vec<ExtensionScript<'a>>)> = vec![(start, Vec::new())];
        while !level.is_empty() {
            // Of equally short paths, PostgreSQL prefers the greatest name of an installation
            // script, and then the least name of the preceding version.
            level.sort_by_key(|(version, path)| {
                let installed = path.first().filter(|_| start.is_none()).map(|script| script.to);
                (std::cmp::Reverse(installed), *version)
            });
            for (version, path) in std::mem::take(&mut level) {
                for script in &self.scripts {
                    if script.from == version && Some(script.to) != start && !paths.contains_key(script.to) {
                        let longer: Vec<_> = path.iter().chain([script]).copied().collect();
                        paths.insert(script.to, longer.clone());
                        level.push((Some(script.to), longer));
                    }
                }
            }
        }
        paths
    }

    fn built_in(extension: &Extension) -> ExtensionPackage<'a> {
        let (name, sql) = (extension.name, extension.script());
        let is_in_catalog = name == BUILT_IN.name || name == super::pg_cron::NAME;
        let control = ExtensionControl {
            default_version: Some(extension.version.to_owned()),
            comment: Some(extension.comment.to_owned()),
            schema: is_in_catalog.then(|| "pg_catalog".to_owned()),
            requires: extension.requires().into_iter().map(str::to_owned).collect(),
            superuser: true,
            trusted: sql.is_empty(),
            relocatable: sql.is_empty() && !is_in_catalog,
            ..ExtensionControl::default()
        };
        let scripts = vec![ExtensionScript { from: None, to: extension.version, sql }];
        ExtensionPackage { name, control, overrides: BTreeMap::new(), scripts }
    }
}

impl ExtensionControl {
    /// Applies the lines of a control file.
    fn with_file(mut self, file: &str, contents: &str) -> Result<ExtensionControl> {
        let invalid = |message: String| SqlError::new(SqlState::SYNTAX_ERROR, message);
        for (index, line) in contents.lines().enumerate().filter(|(_, line)| !is_blank(line)) {
            let (name, value) = split_assignment(line.trim_start())
                .ok_or_else(|| invalid(format!("syntax error in file \"{file}\" line {}", index + 1)))?;
            let flag = parse_bool(&value).ok_or_else(|| {
                let message = format!("parameter \"{name}\" requires a Boolean value");
                SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
            });
            let names = crate::settings::split_names(&value).ok_or_else(|| {
                let message = format!("parameter \"{name}\" must be a list of extension names");
                SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
            });
            match name {
                "default_version" | "directory" if file.contains("--") => {
                    return Err(invalid(format!(
                        "parameter \"{name}\" cannot be set in a secondary extension control file"
                    )));
                }
                // These say how to read the scripts, which are already stored as text.
                "directory" | "encoding" => {}
                "default_version" => self.default_version = Some(value),
                "comment" => self.comment = Some(value),
                "module_pathname" => self.module_pathname = Some(value),
                "schema" => self.schema = Some(value),
                "requires" => self.requires = names?,
                "no_relocate" => self.no_relocate = names?,
                "superuser" => self.superuser = flag?,
                "trusted" => self.trusted = flag?,
                "relocatable" => self.relocatable = flag?,
                _ => return Err(invalid(format!("unrecognized parameter \"{name}\" in file \"{file}\""))),
            }
        }
        if self.relocatable && self.schema.is_some() {
            return Err(invalid(
                "parameter \"schema\" cannot be specified when \"relocatable\" is true".into(),
            ));
        }
        Ok(self)
    }
}

fn built_in_extensions() -> impl Iterator<Item = &'static Extension> {
    [&BUILT_IN].into_iter().chain(&AVAILABLE)
}

/// Returns the name of the extension followed by the versions, and the suffix.
fn split_file_name(name: &str) -> (Vec<&str>, &str) {
    let (stem, suffix) = name.rsplit_once('.').unwrap_or((name, ""));
    (stem.split("--").collect(), suffix)
}

/// Returns whether the rest of a line has nothing but a comment.
fn is_blank(text: &str) -> bool {
    text.trim_start().chars().next().is_none_or(|first| first == '#')
}

/// Parses a line in the syntax of `postgresql.conf`.
fn split_assignment(line: &str) -> Option<(&str, String)> {
    let (name, rest) = line.split_at(line.find([' ', '\t', '='])?);
    let rest = rest.trim_start().strip_prefix('=').unwrap_or(rest).trim_start();
    let Some(quoted) = rest.strip_prefix('\'') else {
        let (value, rest) = rest.split_at(rest.find([' ', '\t', '#']).unwrap_or(rest.len()));
        return (!value.is_empty() && is_blank(rest)).then(|| (name, value.to_owned()));
    };
    let (mut value, mut chars) = (String::new(), quoted.chars());
    loop {
        let next = match chars.next()? {
            '\'' if !chars.as_str().starts_with('\'') => {
                return is_blank(chars.as_str()).then_some((name, value));
            }
            '\'' | '\\' => match chars.next()? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                other => other,
            },
            other => other,
        };
        value.push(next);
    }
}
