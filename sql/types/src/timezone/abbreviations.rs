//! Time zone abbreviations: PostgreSQL's `Default` set (`timezone_abbreviations`).
//!
//! Most abbreviations have a fixed offset. The others have changed their meaning over time and are
//! resolved through the history of a zone.

use std::collections::HashMap;
use std::sync::LazyLock;

/// Fixed abbreviations with their offsets in minutes east of Greenwich. The suffix `d` marks
/// daylight saving time.
const FIXED: &str = "
ACDT+630d ACSST+630d ACST+570 ACT-300 ACWST+525 ADT-180d AEDT+660d AESST+660d AEST+600 AFT+270 AKDT-480d
AKST-540 ALMST+420d ALMT+360 AMT-240 AST-240 AWSST+540d AWST+480 AZOST+0d AZOT-60 BDST+120d BDT+360
BNT+480 BORT+480 BOT-240 BRA-180 BRST-120d BRT-180 BST+60d BTT+360 CADT+630d CAST+570 CCT+480 CDT-300d
CEST+120d CET+60 CETDST+120d CHADT+825d CHAST+765 CHUT+600 CLST-180d COT-300 CST-360 CXT+420 DDUT+600
EAT+180 EDT-240d EEST+180d EET+120 EETDST+180d EGST+0d EGT-60 EST-300 FET+180 FJST+780d FJT+720 FNST-60d
FNT-120 GALT-360 GAMT-540 GFT-180 GILT+720 GMT+0 HKT+480 HST-600 ICT+420 IDT+180d IRT+210 IST+120
JAYT+540 JST+540 KDT+600d KGST+360d KST+540 LHST+630 LIGT+600 MART-570 MDT-360d MEST+120d MESZ+120d
MET+60 METDST+120d MEZ+60 MHT+720 MMT+390 MPT+600 MSD+240d MST-420 MUST+300d MUT+240 MVT+300 MYT+480
NDT-150d NFT-210 NPT+345 NST-210 NZDT+780d NZST+720 NZT+720 PDT-420d PET-300 PGT+600 PHT+480 PKST+360d
PKT+300 PMDT-120d PMST-180 PONT+660 PST-480 PWT+540 PYST-180d RET+240 SADT+630d SAST+120 SCT+240
TAHT-600 TFT+300 TJT+300 TOT+780 TRUT+600 TVT+720 UCT+0 ULAST+540d UT+0 UTC+0 UYST-120d UYT-180
UZST+360d UZT+300 VUT+660 WADT+480d WAKT+720 WAST+420 WAT+60 WDT+540d WET+0 WETDST+60d WFT+720 WGST-120d
WGT-180 XJT+360 YAPT+600 YEKST+360d Z+0 ZULU+0";

/// Abbreviations whose offset has changed, each with the zone that defines it.
const BY_RULES: &str = "
AMST Asia/Yerevan, ANAST Asia/Anadyr, ANAT Asia/Anadyr, ARST America/Argentina/Buenos_Aires,
ART America/Argentina/Buenos_Aires, AZST Asia/Baku, AZT Asia/Baku, CKT Pacific/Rarotonga, CLT America/Santiago,
DAVT Antarctica/Davis, EASST Pacific/Easter, EAST Pacific/Easter, FKST Atlantic/Stanley, FKT Atlantic/Stanley,
GEST Asia/Tbilisi, GET Asia/Tbilisi, GYT America/Guyana, IOT Indian/Chagos, IRKST Asia/Irkutsk, IRKT Asia/Irkutsk,
KGT Asia/Bishkek, KOST Pacific/Kosrae, KRAST Asia/Krasnoyarsk, KRAT Asia/Krasnoyarsk, LHDT Australia/Lord_Howe,
LINT Pacific/Kiritimati, LKT Asia/Colombo, MAGST Asia/Magadan, MAGT Asia/Magadan, MAWT Antarctica/Mawson,
MSK Europe/Moscow, NOVST Asia/Novosibirsk, NOVT Asia/Novosibirsk, NUT Pacific/Niue, OMSST Asia/Omsk, OMST Asia/Omsk,
PETST Asia/Kamchatka, PETT Asia/Kamchatka, PYT America/Asuncion, SGT Asia/Singapore, TKT Pacific/Fakaofo,
TMT Asia/Ashgabat, ULAT Asia/Ulaanbaatar, VET America/Caracas, VLAST Asia/Vladivostok, VLAT Asia/Vladivostok,
VOLT Europe/Volgograd, YAKST Asia/Yakutsk, YAKT Asia/Yakutsk, YEKT Asia/Yekaterinburg";

/// The definition of an abbreviation.
#[derive(Clone, Copy, Debug)]
pub enum Abbreviation {
    /// Seconds east of Greenwich, and whether this is daylight saving time.
    Fixed(i32, bool),
    /// The offset depends on the history of the named zone.
    ByRules(&'static str),
}

static ALL: LazyLock<HashMap<&'static str, Abbreviation>> = LazyLock::new(|| {
    let fixed = FIXED.split_whitespace().map(|entry| {
        let (name, offset) = entry.split_at(entry.find(['+', '-']).expect("entry has an offset"));
        let minutes: i32 = offset.trim_end_matches('d').parse().expect("minutes");
        (name, Abbreviation::Fixed(minutes * 60, offset.ends_with('d')))
    });
    let by_rules = BY_RULES.split(',').map(|entry| {
        let (name, zone) = entry.trim().split_once(' ').expect("entry has a name and a zone");
        (name, Abbreviation::ByRules(zone))
    });
    fixed.chain(by_rules).collect()
});

/// Looks up an abbreviation, ignoring case.
pub fn find(name: &str) -> Option<Abbreviation> {
    // Fast path: no abbreviation is longer than 6 characters.
    if name.len() > 6 {
        return None;
    }
    ALL.get(name.to_ascii_uppercase().as_str()).copied()
}

/// Returns all abbreviations, sorted by name.
pub fn all() -> Vec<(&'static str, Abbreviation)> {
    let mut all: Vec<_> = ALL.iter().map(|(name, definition)| (*name, *definition)).collect();
    all.sort_by_key(|(name, _)| *name);
    all
}
