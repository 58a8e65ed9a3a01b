//! The `unaccent` extension, which removes diacritics.
//!
//! To avoid embedding all of `unaccent.rules`, most rules are derived from Unicode: characters in
//! the listed blocks are decomposed (NFKD) and their combining marks dropped. Tables hold the
//! remaining rules, and the characters that the extension leaves unchanged although they decompose.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use cairn_sql_types::builtin::{Regdictionary, Text};
use cairn_sql_types::interrupt::Interruptible;
use cairn_sql_types::regconfig::{self, Dictionary};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

use crate::EvalContext;
use crate::func::args::*;
use crate::func::{Body, Builtin};

/// Combining marks, which are deleted.
const MARKS: std::ops::RangeInclusive<char> = '\u{300}'..='\u{362}';

/// Code point ranges whose characters are decomposed.
const DECOMPOSED_RANGES: [std::ops::RangeInclusive<u32>; 19] = [
    0xc0..=0x233,
    0x2b0..=0x2b8,
    0x2e1..=0x2e3,
    0x386..=0x3f9,
    0x1d2c..=0x1dbf,
    0x1e00..=0x1ffc,
    0x2024..=0x2049,
    0x2071..=0x2071,
    0x207f..=0x207f,
    0x2090..=0x209c,
    0x2100..=0x217f,
    0x2474..=0x24b5,
    0x2a74..=0x2a76,
    0x3371..=0x33dd,
    0xfb00..=0xfb06,
    0xfe10..=0xfe6b,
    0xff01..=0xff5e,
    0x1_d400..=0x1_d7c2,
    0x1_f100..=0x1_f129,
];

/// Code points in those ranges that are left unchanged.
const UNCHANGED: [u32; 63] = [
    0x3d3, 0x3d4, 0x1e9b, 0x1fef, 0x2120, 0x2122, 0x3378, 0x3379, 0x3382, 0x338c, 0x338d, 0x3395, 0x3396,
    0x3397, 0x3398, 0x339b, 0x339f, 0x33a0, 0x33a1, 0x33a2, 0x33a3, 0x33a4, 0x33a5, 0x33a6, 0x33b2, 0x33b6,
    0x33bc, 0x33c0, 0x33c1, 0xfe33, 0xfe34, 0xfe4d, 0xfe4e, 0xfe4f, 0x1_d6b9, 0x1_d6dc, 0x1_d6dd, 0x1_d6de,
    0x1_d6df, 0x1_d6e0, 0x1_d6e1, 0x1_d6f3, 0x1_d716, 0x1_d717, 0x1_d718, 0x1_d719, 0x1_d71a, 0x1_d71b,
    0x1_d72d, 0x1_d750, 0x1_d751, 0x1_d752, 0x1_d753, 0x1_d754, 0x1_d755, 0x1_d767, 0x1_d78a, 0x1_d78b,
    0x1_d78c, 0x1_d78d, 0x1_d78e, 0x1_d78f, 0x1_d7a1,
];

/// Explicit rules, separated by semicolons. Each is one character followed by its replacement.
static TABLE: &str = "\
    ¡!;ªa;µμ;ºo;©(C);«<<;\u{ad}-;®(R);±+/-;»>>;¼ 1/4;½ 1/2;¾ 3/4;¿?;ÆAE;ÐD;×*;ØO;ÞTH;ßss;æae;ðd;÷/;øo;þth;ĐD;đd;ĦH;ħh;\
    ıi;ĸq;ĿL;ŀl;ŁL;łl;ŉ'n;ŊN;ŋn;ŒOE;œoe;ŦT;ŧt;ƀb;ƁB;ƂB;ƃb;ƇC;ƈc;ƉD;ƊD;ƋD;ƌd;ƐE;ƑF;ƒf;ƓG;ƕhv;ƖI;ƗI;ƘK;ƙk;ƚl;\
    ƝN;ƞn;ƢOI;ƣoi;ƤP;ƥp;ƫt;ƬT;ƭt;ƮT;ƲV;ƳY;ƴy;ƵZ;ƶz;ǤG;ǥg;ȡd;ȤZ;ȥz;ȴl;ȵn;ȶt;ȷj;ȸdb;ȹqp;ȺA;ȻC;ȼc;ȽL;ȾT;ȿs;ɀz;\
    ɃB;ɄU;ɆE;ɇe;ɈJ;ɉj;ɌR;ɍr;ɎY;ɏy;ɓb;ɕc;ɖd;ɗd;ɛe;ɟj;ɠg;ɡg;ɢG;ɦh;ɧh;ɨi;ɪI;ɫl;ɬl;ɭl;ɱm;ɲn;ɳn;ɴN;ɶOE;ɼr;ɽr;ɾr;\
    ʀR;ʂs;ʈt;ʉu;ʋv;ʏY;ʐz;ʑz;ʙB;ʛG;ʜH;ʝj;ʟL;ʠq;ʣdz;ʥdz;ʦts;ʪls;ʫlz;ʹ';ʺ\";ʻ';ʼ';ʽ';˂<;˃>;˄^;ˆ^;ˈ';ˋ`;ː:;˖+;\
    ˗-;˜~;ЁЕ;ёе;ᴀA;ᴁAE;ᴃB;ᴄC;ᴅD;ᴆD;ᴇE;ᴊJ;ᴋK;ᴌL;ᴍM;ᴏO;ᴘP;ᴛT;ᴜU;ᴠV;ᴡW;ᴢZ;ᵫue;ᵬb;ᵭd;ᵮf;ᵯm;ᵰn;ᵱp;ᵲr;ᵳr;ᵴs;ᵵt;ᵶz;\
    ᵺth;ᵻI;ᵽp;ᵾU;ᶀb;ᶁd;ᶂf;ᶃg;ᶄk;ᶅl;ᶆm;ᶇn;ᶈp;ᶉr;ᶊs;ᶌv;ᶍx;ᶎz;ᶏa;ᶑd;ᶒe;ᶓe;ᶖi;ᶙu;ẚa;ẜs;ẝs;ẞSS;ỺLL;ỻll;ỼV;ỽv;ỾY;\
    ỿy;‐-;‑-;‒-;–-;—-;―-;‖||;‘';’';‚,;‛';“\";”\";„,,;‟\";′';″\";‹<;›>;⁄/;⁅[;⁆];⁎*;₠CE;₢Cr;₣Fr.;₤L.;₧Pts;₹Rs;\
    ₺TL;\u{20dd};\u{20de};\u{20df};\u{20e0};\u{20e2};\u{20e3};\u{20e4};℃°C;℉°F;℗(P);℘P;℞Rx;⅐ 1/7;⅑ 1/9;\
    ⅒ 1/10;⅓ 1/3;⅔ 2/3;⅕ 1/5;⅖ 2/5;⅗ 3/5;⅘ 4/5;⅙ 1/6;⅚ 5/6;⅛ 1/8;⅜ 3/8;⅝ 5/8;⅞ 7/8;⅟ 1/;↉ 0/3;−-;∕/;∖\\;∣|;∥||;≪<<;≫>>;⦅((;\
    ⦆));ⱠL;ⱡl;ⱢL;ⱣP;ⱤR;ⱥa;ⱦt;ⱧH;ⱨh;ⱩK;ⱪk;ⱫZ;ⱬz;ⱮM;ⱱv;ⱲW;ⱳw;ⱴv;ⱸe;ⱺo;ⱼj;ⱽV;ⱾS;ⱿZ;、,;。.;〇0;〈<;〉>;《<<;》>>;〔[;〕];〘[;\
    〙];〚[;〛];〝\";〞\";㎧m/s;㎮rad/s;㏆C/kg;㏗pH;㏞V/m;㏟A/m;ꜰF;ꜱS;ꜲAA;ꜳaa;ꜴAO;ꜵao;ꜶAU;ꜷau;ꜸAV;ꜹav;ꜺAV;ꜻav;ꜼAY;ꜽay;\
    ꝀK;ꝁk;ꝂK;ꝃk;ꝄK;ꝅk;ꝆL;ꝇl;ꝈL;ꝉl;ꝊO;ꝋo;ꝌO;ꝍo;ꝎOO;ꝏoo;ꝐP;ꝑp;ꝒP;ꝓp;ꝔP;ꝕp;ꝖQ;ꝗq;ꝘQ;ꝙq;ꝞV;ꝟv;ꝠVY;ꝡvy;ꝤTH;ꝥth;\
    ꝦTH;ꝧth;ꝱd;ꝲl;ꝳm;ꝴn;ꝵr;ꝶR;ꝷt;ꝹD;ꝺd;ꝻF;ꝼf;ꞆT;ꞇt;ꞐN;ꞑn;ꞒC;ꞓc;ꞠG;ꞡg;ꞢK;ꞣk;ꞤN;ꞥn;ꞦR;ꞧr;ꞨS;ꞩs;ꞪH;ꟲC;ꟳF;ꟴQ;\u{107a5}q;︑,;︒.;︱-;︲-;\
    ︹[;︺];︽<<;︾>>;︿<;﹀>;﹑,;﹘-;﹝[;﹞];｟((;｠));｡.;､,;￩<-;￫->";

static RULES: LazyLock<BTreeMap<char, &'static str>> = LazyLock::new(|| {
    let rules = TABLE.split(';').filter_map(|rule| Some((rule.chars().next()?, rule)));
    rules.map(|(from, rule)| (from, &rule[from.len_utf8()..])).collect()
});

fn push_unaccented(c: char, out: &mut String) {
    if c.is_ascii() {
        return out.push(c);
    }
    if MARKS.contains(&c) {
        return;
    }
    if let Some(rule) = RULES.get(&c) {
        return out.push_str(rule);
    }
    let code = u32::from(c);
    if !DECOMPOSED_RANGES.iter().any(|block| block.contains(&code)) || UNCHANGED.contains(&code) {
        return out.push(c);
    }
    let is_greek = |c: char| matches!(c, '\u{391}'..='\u{3a9}' | '\u{3b1}'..='\u{3c9}');
    let start = out.len();
    out.extend(std::iter::once(c).nfkd().filter(|part| !is_combining_mark(*part)));
    let decomposed = &out[start..];
    if decomposed.is_empty() || !decomposed.chars().all(|part| part.is_ascii_graphic() || is_greek(part)) {
        out.truncate(start);
        out.push(c);
    }
}

pub(crate) fn unaccent(text: &str) -> Datum {
    if text.is_ascii() {
        return Datum::text(text);
    }
    let mut out = String::with_capacity(text.len());
    text.chars().interruptible().for_each(|c| push_unaccented(c, &mut out));
    Datum::text(out)
}

/// The two-argument form. `unaccent` is the only valid dictionary.
fn unaccent_with_dictionary(args: &[Datum]) -> Result<Datum> {
    let name = text(&args[0]);
    if name.rsplit('.').next() != Some("unaccent") {
        let message = format!("text search dictionary \"{name}\" does not exist");
        return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
    }
    Ok(unaccent(text(&args[1])))
}

fn unaccent_with_oid(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    // An index expression cannot look up the dictionary, but all that are valid here are alike.
    if context.text.names.is_some()
        && regconfig::dictionary(oid(&args[0]), &context.text)? != Dictionary::Unaccent
    {
        return Err(SqlError::unsupported("unaccent with a dictionary of another template"));
    }
    Ok(unaccent(text(&args[1])))
}

pub(crate) static LISTS: &[&[Builtin]] = &[&[
    Builtin::new("unaccent", &[Text], Text, Body::Plain(|a| Ok(unaccent(text(&a[0]))))).stable(),
    Builtin::new("unaccent", &[Text, Text], Text, Body::Plain(unaccent_with_dictionary)).stable(),
    Builtin::new("unaccent", &[Regdictionary, Text], Text, Body::Context(unaccent_with_oid)).stable(),
]];
