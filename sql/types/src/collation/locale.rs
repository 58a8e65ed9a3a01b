//! Converts the locale names of PostgreSQL's providers to collators.

use std::sync::LazyLock;

use super::collator::{
    ALTERNATE, CASE_FIRST, CASE_LEVEL, Collator, FULL_CASE_MAPPING, MAX_VARIABLE, NONDETERMINISTIC, NUMERIC,
    STRENGTH, Setting, TAILORING, VERSION,
};
use crate::{Result, SqlError, SqlState};

/// The locales that have their own rules in ICU4X. All others use the root order, `und`. Positions
/// are stored, so only append.
pub(super) static TAILORINGS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    "und af am ar ar-u-co-compat as az be bg blo bn bn-u-co-trad bo br bs bs-Cyrl ceb chr cs cy da \
     de-u-co-phonebk dsb ee el en-US-posix eo es es-u-co-trad et fa ff-Adlm fi fi-u-co-trad fil fo fr-CA \
     fy gl gu ha he hi hr hsb hu hy ig is ja ja-u-co-unihan ka kk kk-Arab km kn kn-u-co-trad ko \
     ko-u-co-unihan kok ku ky lo lt lv mk ml mn mr mt my nb ne nl nn no nso om or pa pl ps ro ru si \
     si-u-co-dict sk sl sq sr sr-Latn sv sv-u-co-trad ta te th tk tn to tr ug uk ur uz vi vi-u-co-trad wo \
     yo yue zh zh-Hant zh-Hans zh-HK zh-MO zh-TW zh-u-co-pinyin zh-u-co-stroke zh-u-co-unihan \
     zh-u-co-zhuyin und-u-co-emoji und-u-co-eor"
        .split(' ')
        .collect()
});

/// The languages that have their own rules in ICU, but not in the data compiled into ICU4X.
const LANGUAGES_WITHOUT_DATA: &str = "bo|haw|kl|lkt|ln|se|smn|yi";

/// The options of an ICU locale, with their choices. `|` separates the spellings of BCP 47 and of
/// ICU's older syntax.
const KEYWORDS: [(&str, Setting, &[&str]); 6] = [
    (
        "ks|colstrength",
        STRENGTH,
        &["level1|primary", "level2|secondary", "level3|tertiary", "level4|quaternary", "identic|identical"],
    ),
    ("ka|colalternate", ALTERNATE, &["noignore|non-ignorable", "shifted"]),
    ("kv|maxvariable", MAX_VARIABLE, &["space", "punct", "symbol", "currency"]),
    ("kf|colcasefirst", CASE_FIRST, &["upper", "lower", "false|no"]),
    ("kn|colnumeric", NUMERIC, &["|true|yes"]),
    ("kc|colcaselevel", CASE_LEVEL, &["|true|yes"]),
];

/// The locale of a collation or database: its names as the user gave them, and its behavior.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locale {
    /// LC_COLLATE. It has no effect if `icu` is set.
    pub collate: String,
    /// LC_CTYPE. It has no effect if `icu` is set.
    pub ctype: String,
    /// The ICU locale, if ICU is the provider.
    pub icu: Option<String>,
    pub collator: Collator,
}

impl Default for Locale {
    fn default() -> Locale {
        Locale { collate: "C".into(), ctype: "C".into(), icu: None, collator: Collator::default() }
    }
}

impl Locale {
    /// Resolves a locale of the providers `libc` and `builtin`, such as `en_US.UTF-8`. Fails with
    /// 22023 if a name is malformed or has another encoding.
    pub fn libc(collate: &str, ctype: &str) -> Result<Locale> {
        let collator = match libc_language(collate)? {
            // Like glibc, ignore spaces, punctuation and symbols unless the strings tie.
            Some(language) => parse_icu(&format!("{language}-u-ka-shifted-kv-symbol"))?,
            None => Collator::default(),
        };
        let is_turkic =
            libc_language(ctype)?.is_some_and(|name| name.starts_with("tr_") || name.starts_with("az_"));
        let collator = collator.with(FULL_CASE_MAPPING, usize::from(is_turkic || ctype == "PG_UNICODE_FAST"));
        Ok(Locale { collate: collate.to_owned(), ctype: ctype.to_owned(), icu: None, collator })
    }

    /// Resolves an ICU locale, such as `de-u-co-phonebk` or `de@collation=phonebook`. Fails with
    /// 22023 if it is malformed, and with 0A000 for an option that ICU4X lacks.
    pub fn icu(name: &str, is_deterministic: bool) -> Result<Locale> {
        let collator = parse_icu(name)?
            .with(FULL_CASE_MAPPING, 1)
            .with(NONDETERMINISTIC, usize::from(!is_deterministic));
        Ok(Locale { icu: Some(name.to_owned()), collator, ..Locale::default() })
    }

    /// Fails with 0A000 if strings would sort in the root order although the language has its own.
    /// Such a locale can still be resolved, because stored objects may use it.
    pub fn check_supported(&self) -> Result<()> {
        let name = self.icu.as_ref().unwrap_or(&self.collate);
        let language = name.split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
        if is_spelling(LANGUAGES_WITHOUT_DATA, language) {
            return Err(SqlError::unsupported(format!("the sort order of locale \"{name}\"")));
        }
        Ok(())
    }

    /// Returns `collprovider`. A locale that both `builtin` and `libc` have appears under `libc`.
    pub fn provider(&self) -> u8 {
        match self.icu {
            Some(_) => b'i',
            None if self.ctype == "PG_UNICODE_FAST" => b'b',
            None => b'c',
        }
    }

    /// Returns `colllocale`, which the provider `libc` lacks.
    pub fn provider_locale(&self) -> Option<&str> {
        self.icu.as_deref().or((self.provider() == b'b').then_some(self.ctype.as_str()))
    }

    /// Returns `collversion`, or `None` if the locale does not use ICU4X.
    pub fn version(&self) -> Option<String> {
        (self.collator != Collator::default()).then(|| VERSION.to_string())
    }
}

/// Returns the language and territory of a libc locale, or `None` if it sorts bytewise.
fn libc_language(name: &str) -> Result<Option<&str>> {
    let (base, encoding) = name.split_once('.').unwrap_or((name, "utf8"));
    let is_code = |code: &str| matches!(code.len(), 2 | 3) && code.bytes().all(|b| b.is_ascii_alphabetic());
    if is_spelling("utf8|utf-8", encoding) {
        if is_spelling("c|posix|pg_unicode_fast", base) {
            return Ok(None);
        }
        if base
            .split_once(['_', '-'])
            .is_some_and(|(language, territory)| is_code(language) && is_code(territory))
        {
            return Ok(Some(base));
        }
    }
    Err(invalid_locale(name))
}

fn parse_icu(name: &str) -> Result<Collator> {
    let (tag, legacy) = name.split_once('@').unwrap_or((name, ""));
    let tag = tag.split_once('.').map_or(tag, |(tag, _encoding)| tag).replace('_', "-");
    let tag = if is_spelling("|root", &tag) { "und" } else { &tag };
    let locale: icu_locale_core::Locale = tag.parse().map_err(|_| invalid_locale(name))?;
    let keywords = locale.extensions.unicode.keywords.iter();
    let mut options: Vec<_> = keywords.map(|(key, value)| (key.to_string(), value.to_string())).collect();
    for option in legacy.to_ascii_lowercase().split_terminator(';') {
        let (key, value) = option.split_once('=').ok_or_else(|| invalid_locale(name))?;
        options.push((key.to_owned(), value.to_owned()));
    }
    let language = locale.id.language;
    let (mut collator, mut candidates) = (Collator::default(), Vec::new());
    for (key, value) in &options {
        let unsupported = || SqlError::unsupported(format!("the ICU locale option {key}={value}"));
        let is_off = is_spelling("false|no", value);
        if let Some((_, setting, choices)) = KEYWORDS.iter().find(|(names, ..)| is_spelling(names, key)) {
            match choices.iter().position(|choice| is_spelling(choice, value)) {
                Some(position) => collator = collator.with(*setting, position + 1),
                None if is_off && choices.len() == 1 => {}
                None => return Err(invalid_locale(name)),
            }
        } else if is_spelling("co|collation", key) {
            let kind = match value.as_str() {
                "phonebook" => "phonebk",
                "traditional" => "trad",
                "dictionary" => "dict",
                "search" | "searchjl" | "big5han" | "gb2312" | "gb2312han" | "phonetic" => {
                    return Err(unsupported());
                }
                other => other,
            };
            candidates.extend([format!("{language}-u-co-{kind}"), format!("und-u-co-{kind}")]);
        } else if key == "va" {
            candidates.push(format!("{}-{value}", locale.id));
        } else if is_spelling("kr|colreorder|kb|colbackwards|vt|variabletop", key) && !is_off {
            return Err(unsupported());
        }
        // Other keys do not concern collation, except `kk`: ICU4X always normalizes.
    }
    candidates.push(locale.id.to_string());
    candidates.extend(locale.id.script.map(|script| format!("{language}-{script}")));
    candidates.extend(locale.id.region.map(|region| format!("{language}-{region}")));
    candidates.push(language.to_string());
    let tailoring =
        candidates.iter().find_map(|candidate| TAILORINGS.iter().position(|own| own == candidate));
    Ok(collator.with(TAILORING, tailoring.unwrap_or(0) + 1))
}

fn is_spelling(spellings: &str, word: &str) -> bool {
    spellings.split('|').any(|spelling| spelling.eq_ignore_ascii_case(word))
}

fn invalid_locale(name: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("invalid locale name: \"{name}\""))
}
