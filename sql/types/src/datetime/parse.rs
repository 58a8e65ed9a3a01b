//! Input of dates, times and timestamps, following PostgreSQL's `DecodeDateTime` and
//! `DecodeTimeOnly` (manual appendix "Date/Time Input Interpretation").
//!
//! The text is first split into tokens (see [`mod@super::tokenize`]). Each token is assigned to a
//! date or time field based on its form and on the fields seen so far. The `DateStyle` field order
//! resolves any remaining ambiguity. Setting a field twice is an error.

use super::tokenize::{DateKeyword, DateToken, DateTokenKind, SpecialValue, UnitPrefix, tokenize};
use super::{
    END_DATE, MICROS_PER_DAY, MICROS_PER_SECOND, MIN_DATE, check_timestamp, civil_from_days, days_from_civil,
    days_in_month, from_local, to_local,
};
use crate::context::{DateOrder, TextContext};
use crate::timezone::{self, ZoneSpec};
use crate::{Result, SqlError, SqlState};

/// The reason why date/time input is invalid. Corresponds to PostgreSQL's `DTERR_*` codes.
#[derive(Debug)]
pub enum DateTimeError {
    /// The input has no recognized format.
    Syntax,
    /// A field is out of range.
    FieldOverflow,
    /// The month or day is out of range. A different field order might make the input valid.
    MonthDayOverflow,
    /// The named time zone does not exist.
    UnknownZone(String),
    /// The zone offset is out of range.
    OffsetOverflow,
    /// The input is relative to the current time, and the context has no clock.
    NoClock,
}

impl DateTimeError {
    /// Converts to the error that PostgreSQL reports.
    pub fn into_sql_error(self, type_name: &str, input: &str) -> SqlError {
        match self {
            DateTimeError::Syntax => SqlError::new(
                SqlState::INVALID_DATETIME_FORMAT,
                format!("invalid input syntax for type {type_name}: \"{input}\""),
            ),
            DateTimeError::FieldOverflow => SqlError::new(
                SqlState::DATETIME_OVERFLOW,
                format!("date/time field value out of range: \"{input}\""),
            ),
            DateTimeError::MonthDayOverflow => DateTimeError::FieldOverflow
                .into_sql_error(type_name, input)
                .hint("Perhaps you need a different \"DateStyle\" setting."),
            DateTimeError::UnknownZone(name) => SqlError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("time zone \"{name}\" not recognized"),
            ),
            DateTimeError::NoClock => SqlError::unsupported(format_args!(
                "the {type_name} \"{input}\" in a function of an index or a generated column"
            )),
            DateTimeError::OffsetOverflow => SqlError::new(
                SqlState::INVALID_TIME_ZONE_DISPLACEMENT,
                format!("time zone displacement out of range: \"{input}\""),
            ),
        }
    }
}

type ParseResult<T> = std::result::Result<T, DateTimeError>;

/// Bit masks for the fields that the input has set.
mod mask {
    pub const YEAR: u32 = 1;
    pub const MONTH: u32 = 1 << 1;
    pub const DAY: u32 = 1 << 2;
    pub const DATE: u32 = YEAR | MONTH | DAY;
    pub const HOUR: u32 = 1 << 3;
    pub const MINUTE: u32 = 1 << 4;
    pub const SECOND: u32 = 1 << 5;
    pub const TIME: u32 = HOUR | MINUTE | SECOND;
    pub const ZONE: u32 = 1 << 6;
    /// The `dst` modifier after a zone.
    pub const DST: u32 = 1 << 7;
    pub const DAY_OF_YEAR: u32 = 1 << 8;
    pub const WEEKDAY: u32 = 1 << 9;
    pub const MERIDIEM: u32 = 1 << 10;
    pub const ERA: u32 = 1 << 11;
}

/// The fields parsed so far.
#[derive(Default)]
struct DateTimeFields {
    order: Option<DateOrder>,
    /// Mask of the fields that have been set.
    seen: u32,
    year: i32,
    month: i32,
    day: i32,
    day_of_year: i32,
    hour: i32,
    minute: i32,
    second: i32,
    micros: i64,
    /// The year was written with at most two digits.
    is_two_digit_year: bool,
    /// The month was given by name.
    has_text_month: bool,
    /// The date came from a Julian day or a keyword such as `today`, so the year needs no BC or
    /// century adjustment.
    is_julian: bool,
    is_bc: bool,
    is_pm: Option<bool>,
    zone: Option<ZoneSpec>,
    /// The unit of the next number, if a prefix announced one.
    pending_unit: Option<UnitPrefix>,
    /// Infinity or the epoch, which exclude a date, a time and a zone.
    special: Option<SpecialValue>,
}

fn parse_integer(text: &str) -> ParseResult<i32> {
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
        return Err(DateTimeError::Syntax);
    }
    text.parse().map_err(|_| DateTimeError::FieldOverflow)
}

/// Converts the digits after a decimal point to microseconds.
fn parse_fraction(digits: &str) -> ParseResult<i64> {
    if !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(DateTimeError::Syntax);
    }
    let value: f64 = format!("0.{digits}0").parse().map_err(|_| DateTimeError::Syntax)?;
    Ok((value * 1e6).round_ties_even() as i64)
}

/// Parses a signed zone offset into seconds east of Greenwich.
fn decode_offset(text: &str) -> ParseResult<i32> {
    let unsigned = text.strip_prefix(['+', '-']).ok_or(DateTimeError::Syntax)?;
    let parts: Vec<&str> = unsigned.split(':').collect();
    if parts.len() > 3 || !unsigned.bytes().all(|b| b.is_ascii_digit() || b == b':') {
        return Err(DateTimeError::Syntax);
    }
    let mut numbers = [0i32; 3];
    for (number, part) in numbers.iter_mut().zip(parts.iter().filter(|part| !part.is_empty())) {
        *number = part.parse().map_err(|_| DateTimeError::OffsetOverflow)?;
    }
    let [mut hours, mut minutes, seconds] = numbers;
    if parts.len() == 1 && text.len() > 3 {
        (hours, minutes) = (hours / 100, hours % 100);
    }
    if hours > 15 || minutes >= 60 || seconds >= 60 {
        return Err(DateTimeError::OffsetOverflow);
    }
    let east = (hours * 60 + minutes) * 60 + seconds;
    Ok(if text.starts_with('-') { -east } else { east })
}

/// Parses a signed zone offset into seconds east of Greenwich. Returns `None` if the text is not an
/// offset, and an error if it is out of range.
pub fn parse_offset(text: &str) -> Option<std::result::Result<i32, DateTimeError>> {
    match decode_offset(text) {
        Err(DateTimeError::Syntax) => None,
        found => Some(found),
    }
}

/// Adds `new` to the field mask. Fails if one of the fields is already set.
fn mark_seen(seen: &mut u32, new: u32) -> ParseResult<()> {
    if *seen & new != 0 {
        return Err(DateTimeError::Syntax);
    }
    *seen |= new;
    Ok(())
}

impl DateTimeFields {
    fn has(&self, parts: u32) -> bool {
        self.seen & parts == parts
    }

    /// Decodes `HH:MM[:SS[.f]]` or `MM:SS.f`. Like the other `decode_` methods, returns the mask of
    /// the fields that it set.
    fn decode_time(&mut self, text: &str) -> ParseResult<u32> {
        let (whole, tail) = text.split_once('.').map_or((text, None), |(whole, tail)| (whole, Some(tail)));
        let numbers = whole.split(':').map(parse_integer).collect::<ParseResult<Vec<i32>>>()?;
        self.micros = tail.map_or(Ok(0), parse_fraction)?;
        (self.hour, self.minute, self.second) = match (numbers.as_slice(), tail) {
            (&[minute, second], Some(_)) => (0, minute, second),
            (&[hour, minute], None) => (hour, minute, 0),
            (&[hour, minute, second], _) => (hour, minute, second),
            _ => return Err(DateTimeError::Syntax),
        };
        if self.minute > 59 || self.second > 60 {
            return Err(DateTimeError::FieldOverflow);
        }
        Ok(mask::TIME)
    }

    /// Checks that the time lies within a day. 24:00:00 is allowed.
    fn check_time(&self) -> ParseResult<()> {
        let time = self.time();
        let fits = self.hour <= 24 && self.minute < 60 && self.second <= 60 && time <= MICROS_PER_DAY;
        if fits { Ok(()) } else { Err(DateTimeError::FieldOverflow) }
    }

    fn time(&self) -> i64 {
        let minutes = i64::from(self.hour) * 60 + i64::from(self.minute);
        (minutes * 60 + i64::from(self.second)) * MICROS_PER_SECOND + self.micros
    }

    /// Decodes a date (`20011225`) or time (`040506.789`) without separators. If `has_date` is
    /// true, only a time is accepted.
    fn decode_concatenated(&mut self, text: &str, has_date: bool) -> ParseResult<u32> {
        let (digits, tail) = text.split_once('.').map_or((text, None), |(whole, tail)| (whole, Some(tail)));
        if !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(DateTimeError::Syntax);
        }
        let part = |from: usize, to: usize| parse_integer(&digits[from..to]);
        let length = digits.len();
        if let Some(tail) = tail {
            self.micros = parse_fraction(tail)?;
        } else if !has_date && length >= 6 {
            (self.day, self.month) = (part(length - 2, length)?, part(length - 4, length - 2)?);
            self.year = part(0, length - 4)?;
            self.is_two_digit_year = length == 6;
            return Ok(mask::DATE);
        }
        if self.has(mask::TIME) || !matches!(length, 4 | 6) {
            return Err(DateTimeError::Syntax);
        }
        (self.hour, self.minute) = (part(0, 2)?, part(2, 4)?);
        self.second = if length == 6 { part(4, 6)? } else { 0 };
        Ok(mask::TIME)
    }

    /// Decodes a standalone number or a numeric part of a date. The fields in `seen` determine its
    /// meaning.
    fn decode_number(&mut self, text: &str, seen: u32) -> ParseResult<u32> {
        let (whole, tail) = text.split_once('.').map_or((text, None), |(whole, tail)| (whole, Some(tail)));
        let value = parse_integer(whole)?;
        if let Some(tail) = tail {
            if whole.len() > 2 {
                return self.decode_concatenated(text, true);
            }
            self.micros = parse_fraction(tail)?;
        }
        let length = text.len();
        let date_mask = seen & mask::DATE;
        if length == 3 && date_mask == mask::YEAR && (1..=366).contains(&value) {
            self.day_of_year = value;
            return Ok(mask::DAY_OF_YEAR | mask::MONTH | mask::DAY);
        }
        let order = self.order.unwrap_or(DateOrder::Mdy);
        let is_year = length >= 3 || order == DateOrder::Ymd;
        let found = match date_mask {
            0 if is_year => mask::YEAR,
            0 if order == DateOrder::Dmy => mask::DAY,
            0 => mask::MONTH,
            mask::YEAR | mask::DAY => mask::MONTH,
            mask::MONTH if self.has_text_month && is_year => mask::YEAR,
            mask::MONTH => mask::DAY,
            // The first number was taken as the year but is the day, as in 08-Jan-1999 with YMD
            // order.
            date_mask
                if date_mask == mask::YEAR | mask::MONTH
                    && self.has_text_month
                    && length >= 3
                    && self.is_two_digit_year =>
            {
                (self.day, self.year, self.is_two_digit_year) = (self.year, value, false);
                return Ok(mask::DAY);
            }
            date_mask if date_mask == mask::YEAR | mask::MONTH => mask::DAY,
            date_mask if date_mask == mask::MONTH | mask::DAY => mask::YEAR,
            mask::DATE => return self.decode_concatenated(text, true),
            _ => return Err(DateTimeError::Syntax),
        };
        match found {
            mask::YEAR => (self.year, self.is_two_digit_year) = (value, length <= 2),
            mask::MONTH => self.month = value,
            _ => self.day = value,
        }
        Ok(found)
    }

    /// Decodes a date with separators.
    fn decode_date(&mut self, text: &str) -> ParseResult<u32> {
        let mut parts: Vec<&str> = Vec::new();
        let mut rest = text.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
        while !rest.is_empty() {
            let is_digit = rest.starts_with(|c: char| c.is_ascii_digit());
            let same_class = |c: char| if is_digit { c.is_ascii_digit() } else { c.is_ascii_alphabetic() };
            let (part, tail) = rest.split_at(rest.find(|c: char| !same_class(c)).unwrap_or(rest.len()));
            parts.push(part);
            let next = tail.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
            if next.is_empty() && tail.len() > 1 {
                return Err(DateTimeError::Syntax);
            }
            rest = next;
        }
        let mut seen = self.seen;
        // A month name is unambiguous, so decode it before the numbers.
        for part in parts.iter().filter(|part| part.starts_with(|c: char| c.is_ascii_alphabetic())) {
            match DateKeyword::lookup(part) {
                Some(DateKeyword::Month(month)) => {
                    (self.month, self.has_text_month) = (month, true);
                    mark_seen(&mut seen, mask::MONTH)?;
                }
                Some(DateKeyword::Filler) => {}
                _ => return Err(DateTimeError::Syntax),
            }
        }
        for part in parts.iter().filter(|part| part.starts_with(|c: char| c.is_ascii_digit())) {
            let new = self.decode_number(part, seen)?;
            mark_seen(&mut seen, new)?;
        }
        if seen & !(mask::DAY_OF_YEAR | mask::ZONE) != mask::DATE {
            return Err(DateTimeError::Syntax);
        }
        Ok(seen & !self.seen)
    }

    /// Decodes a number that follows a unit prefix.
    fn decode_prefixed(&mut self, label: UnitPrefix, text: &str) -> ParseResult<u32> {
        if label == UnitPrefix::Time {
            let found = self.decode_concatenated(text, true)?;
            return if found == mask::TIME { Ok(found) } else { Err(DateTimeError::Syntax) };
        }
        if label != UnitPrefix::Julian {
            return Err(DateTimeError::Syntax);
        }
        let (whole, tail) = text.split_once('.').map_or((text, None), |(whole, tail)| (whole, Some(tail)));
        let value = parse_integer(whole)?;
        self.set_julian_day(value)?;
        let Some(tail) = tail else { return Ok(mask::DATE) };
        let part: f64 = format!("0.{tail}0").parse().map_err(|_| DateTimeError::Syntax)?;
        self.set_time((part * MICROS_PER_DAY as f64) as i64);
        Ok(mask::DATE | mask::TIME)
    }

    fn set_julian_day(&mut self, day: i32) -> ParseResult<()> {
        let days = i64::from(day) + i64::from(MIN_DATE);
        self.set_date(days);
        self.is_julian = true;
        Ok(())
    }

    fn set_date(&mut self, days: i64) {
        let (year, month, day) = civil_from_days(days);
        (self.year, self.month, self.day) = (year, month as i32, day as i32);
    }

    fn set_time(&mut self, time: i64) {
        let seconds = time / MICROS_PER_SECOND;
        (self.hour, self.minute) = ((seconds / 3600) as i32, (seconds / 60 % 60) as i32);
        (self.second, self.micros) = ((seconds % 60) as i32, time % MICROS_PER_SECOND);
    }

    /// Decodes a date-like token in a position where no date is possible. It is either a time with
    /// an offset (`040506-08`) or a zone name.
    fn decode_zoned(&mut self, text: &str, has_date: bool) -> ParseResult<u32> {
        if text.starts_with(|c: char| c.is_ascii_digit()) {
            let sign = text.find('-').ok_or(DateTimeError::Syntax)?;
            if self.has(mask::TIME) {
                return Err(DateTimeError::Syntax);
            }
            self.zone = Some(ZoneSpec::Fixed(decode_offset(&text[sign..])?));
            return Ok(self.decode_concatenated(&text[..sign], has_date)? | mask::ZONE);
        }
        let zone = timezone::by_name(text).ok_or_else(|| DateTimeError::UnknownZone(text.to_owned()))?;
        self.zone = Some(ZoneSpec::Rules(zone));
        Ok(mask::ZONE)
    }

    /// Decodes a keyword, zone abbreviation or zone name. Returns `None` if the word sets no field.
    fn decode_word(
        &mut self,
        text: &str,
        context: &TextContext,
        only_time: bool,
    ) -> ParseResult<Option<u32>> {
        if let Some(zone) = ZoneSpec::from_abbreviation(text) {
            self.zone = Some(zone);
            return Ok(Some(mask::ZONE));
        }
        let now = || to_local(context.transaction_time, &context.time_zone);
        let Some(meaning) = DateKeyword::lookup(text) else {
            let zone = ZoneSpec::local_mean_time(text, &context.time_zone)
                .or_else(|| timezone::by_name(text).map(ZoneSpec::Rules));
            self.zone = Some(zone.ok_or(DateTimeError::Syntax)?);
            return Ok(Some(mask::ZONE));
        };
        Ok(Some(match meaning {
            DateKeyword::Filler => return Ok(None),
            DateKeyword::Special(SpecialValue::Now | SpecialValue::Day(_))
                if context.transaction_time == TextContext::NO_CLOCK =>
            {
                return Err(DateTimeError::NoClock);
            }
            DateKeyword::Special(SpecialValue::Now) => {
                let now = now();
                self.set_date(now.div_euclid(MICROS_PER_DAY));
                self.set_time(now.rem_euclid(MICROS_PER_DAY));
                self.is_julian = true;
                let offset = timezone::offset_at(&context.time_zone, context.transaction_time);
                self.zone = Some(ZoneSpec::Fixed(offset));
                if only_time { mask::TIME } else { mask::DATE | mask::TIME | mask::ZONE }
            }
            DateKeyword::Special(SpecialValue::Midnight) => {
                self.set_time(0);
                self.zone = Some(ZoneSpec::Fixed(0));
                mask::TIME | mask::ZONE
            }
            DateKeyword::Special(_) if only_time => return Err(DateTimeError::Syntax),
            DateKeyword::Special(SpecialValue::Day(distance)) => {
                self.set_date(now().div_euclid(MICROS_PER_DAY) + i64::from(distance));
                self.is_julian = true;
                mask::DATE
            }
            DateKeyword::Special(special) => {
                self.special = Some(special);
                mask::DATE | mask::TIME | mask::ZONE
            }
            DateKeyword::Month(month) => {
                // The earlier number was taken as the month but is the day, as in 27 Feb.
                let was_day = self.has(mask::MONTH)
                    && !self.has_text_month
                    && !self.has(mask::DAY)
                    && (1..=31).contains(&self.month);
                if was_day {
                    self.day = self.month;
                }
                (self.month, self.has_text_month) = (month, true);
                if was_day { mask::DAY } else { mask::MONTH }
            }
            DateKeyword::Weekday => mask::WEEKDAY,
            DateKeyword::Meridiem(is_pm) => {
                self.is_pm = Some(is_pm);
                mask::MERIDIEM
            }
            DateKeyword::Era(is_bc) => {
                self.is_bc = is_bc;
                mask::ERA
            }
            DateKeyword::Dst => {
                let standard = self.zone.take().map_or(0, |zone| match zone {
                    ZoneSpec::Fixed(seconds) => seconds,
                    ZoneSpec::Rules(zone) | ZoneSpec::Abbreviation(_, zone) => {
                        timezone::offset_at(&zone, context.transaction_time)
                    }
                });
                self.zone = Some(ZoneSpec::Fixed(standard + 3600));
                mask::DST
            }
            DateKeyword::Unit(label) => {
                if self.pending_unit.replace(label).is_some() {
                    return Err(DateTimeError::Syntax);
                }
                return Ok(None);
            }
        }))
    }

    /// Applies the BC, two-digit year and day-of-year rules, and validates the date.
    fn finish_date(&mut self) -> ParseResult<()> {
        if self.has(mask::YEAR) && !self.is_julian {
            if self.is_bc {
                self.year =
                    if self.year > 0 { 1 - self.year } else { return Err(DateTimeError::FieldOverflow) };
            } else if self.is_two_digit_year {
                self.year += if self.year < 70 { 2000 } else { 1900 };
            } else if self.year <= 0 {
                return Err(DateTimeError::FieldOverflow);
            }
        }
        if self.has(mask::DAY_OF_YEAR) {
            self.set_date(days_from_civil(self.year, 1, 1) + i64::from(self.day_of_year) - 1);
        }
        if self.has(mask::MONTH) && !(1..=12).contains(&self.month) {
            return Err(DateTimeError::MonthDayOverflow);
        }
        if self.has(mask::DAY) && !(1..=31).contains(&self.day) {
            return Err(DateTimeError::MonthDayOverflow);
        }
        if self.has(mask::DATE) && self.day > days_in_month(self.year, self.month as u32) as i32 {
            return Err(DateTimeError::FieldOverflow);
        }
        Ok(())
    }

    fn finish_time(&mut self) -> ParseResult<()> {
        if let Some(is_pm) = self.is_pm {
            match self.hour {
                13.. => return Err(DateTimeError::FieldOverflow),
                12 if !is_pm => self.hour = 0,
                0..=11 if is_pm => self.hour += 12,
                _ => {}
            }
        }
        Ok(())
    }

    fn days(&self) -> i64 {
        days_from_civil(self.year, self.month as u32, self.day as u32)
    }
}

/// Tokenizes and decodes the input. With `only_time`, a date is optional and serves only to resolve
/// the zone's offset.
fn decode_datetime(input: &str, context: &TextContext, only_time: bool) -> ParseResult<DateTimeFields> {
    if !only_time && let Some(fields) = decode_iso(input) {
        return Ok(fields);
    }
    let tokens = tokenize(input)?;
    let mut fields = DateTimeFields { order: Some(context.date_order), ..DateTimeFields::default() };
    for (at, token) in tokens.iter().enumerate() {
        let DateToken { kind, text } = token;
        let found = match kind {
            DateTokenKind::Date => decode_date_token(&mut fields, &tokens, at, only_time)?,
            DateTokenKind::Time => {
                if fields.pending_unit.take().is_some_and(|label| label != UnitPrefix::Time) {
                    return Err(DateTimeError::Syntax);
                }
                let found = fields.decode_time(text)?;
                if !only_time {
                    fields.check_time()?;
                }
                found
            }
            DateTokenKind::Offset => {
                fields.zone = Some(ZoneSpec::Fixed(decode_offset(text)?));
                mask::ZONE
            }
            DateTokenKind::Number => match fields.pending_unit.take() {
                Some(label) => fields.decode_prefixed(label, text)?,
                None => decode_number_token(&mut fields, &tokens, at, only_time)?,
            },
            DateTokenKind::Word | DateTokenKind::SignedWord => {
                let Some(found) = fields.decode_word(text, context, only_time)? else {
                    let is_valid = fields.pending_unit != Some(UnitPrefix::Time)
                        || (only_time || fields.has(mask::DATE))
                            && tokens.get(at + 1).is_some_and(|next| {
                                matches!(
                                    next.kind,
                                    DateTokenKind::Number | DateTokenKind::Time | DateTokenKind::Date
                                )
                            });
                    if is_valid {
                        continue;
                    }
                    return Err(DateTimeError::Syntax);
                };
                found
            }
        };
        mark_seen(&mut fields.seen, found)?;
    }
    if fields.pending_unit.is_some() {
        return Err(DateTimeError::Syntax);
    }
    if fields.special.is_none() {
        fields.finish_date()?;
        fields.finish_time()?;
        let required = if only_time { mask::TIME } else { mask::DATE };
        if !fields.has(required) {
            return Err(DateTimeError::Syntax);
        }
        let has_rules = matches!(fields.zone, Some(ZoneSpec::Rules(_)));
        if fields.has(mask::DST) && (has_rules || !fields.has(mask::ZONE)) {
            return Err(DateTimeError::Syntax);
        }
    }
    Ok(fields)
}

/// Decodes the form that PostgreSQL writes, `YYYY-MM-DD[ HH:MM:SS[.FFFFFF][offset]]`, without
/// tokenizing it. Returns `None` for any other input, and for fields that are out of range.
fn decode_iso(input: &str) -> Option<DateTimeFields> {
    let number = |digits: &[u8]| {
        digits
            .iter()
            .try_fold(0, |n: i32, byte| byte.is_ascii_digit().then(|| n * 10 + i32::from(byte - b'0')))
    };
    let (date, rest) = input.as_bytes().split_first_chunk::<10>()?;
    if date[4] != b'-' || date[7] != b'-' {
        return None;
    }
    let (year, month, day) = (number(&date[..4])?, number(&date[5..7])?, number(&date[8..])?);
    let mut fields = DateTimeFields { seen: mask::DATE, year, month, day, ..DateTimeFields::default() };
    fields.finish_date().ok()?;
    if rest.is_empty() {
        return Some(fields);
    }
    let (time, mut rest) = rest.split_first_chunk::<9>()?;
    if !matches!(time, [b' ' | b'T', _, _, b':', _, _, b':', _, _]) {
        return None;
    }
    (fields.hour, fields.minute) = (number(&time[1..3])?, number(&time[4..6])?);
    fields.second = number(&time[7..])?;
    fields.seen |= mask::TIME;
    if let Some(fraction) = rest.strip_prefix(b".") {
        let digits = fraction.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if !(1..=6).contains(&digits) {
            return None;
        }
        fields.micros = i64::from(number(&fraction[..digits])?) * 10i64.pow(6 - digits as u32);
        rest = &fraction[digits..];
    }
    fields.check_time().ok()?;
    let (sign, hours, minutes) = match *rest {
        [] => return Some(fields),
        [sign @ (b'+' | b'-'), a, b] => (sign, number(&[a, b])?, 0),
        [sign @ (b'+' | b'-'), a, b, b':', c, d] => (sign, number(&[a, b])?, number(&[c, d])?),
        _ => return None,
    };
    let offset = (hours * 60 + minutes) * 60;
    fields.zone = Some(ZoneSpec::Fixed(if sign == b'-' { -offset } else { offset }));
    fields.seen |= mask::ZONE;
    (hours <= 15 && minutes < 60).then_some(fields)
}

fn decode_date_token(
    fields: &mut DateTimeFields,
    tokens: &[DateToken],
    at: usize,
    only_time: bool,
) -> ParseResult<u32> {
    let text = &tokens[at].text;
    let label = fields.pending_unit.take();
    if only_time {
        let has_date_field = at == 0
            && tokens.len() >= 2
            && (tokens[tokens.len() - 1].kind == DateTokenKind::Date
                || tokens[1].kind == DateTokenKind::Time);
        return if has_date_field { fields.decode_date(text) } else { fields.decode_zoned(text, true) };
    }
    match label {
        // A Julian day with an offset, such as J2452271-08.
        Some(UnitPrefix::Julian) => {
            let digits = text.bytes().take_while(u8::is_ascii_digit).count();
            fields.set_julian_day(parse_integer(&text[..digits])?)?;
            fields.zone = Some(ZoneSpec::Fixed(decode_offset(&text[digits..])?));
            Ok(mask::DATE | mask::TIME | mask::ZONE)
        }
        Some(UnitPrefix::Time) if text.starts_with(|c: char| c.is_ascii_digit()) => {
            fields.decode_zoned(text, fields.has(mask::DATE))
        }
        Some(_) => Err(DateTimeError::Syntax),
        None if fields.has(mask::MONTH | mask::DAY) => fields.decode_zoned(text, fields.has(mask::DATE)),
        None => fields.decode_date(text),
    }
}

fn decode_number_token(
    fields: &mut DateTimeFields,
    tokens: &[DateToken],
    at: usize,
    only_time: bool,
) -> ParseResult<u32> {
    let text = &tokens[at].text;
    let point = text.find('.');
    if only_time {
        return match point {
            Some(_)
                if at == 0 && tokens.len() >= 2 && tokens[tokens.len() - 1].kind == DateTokenKind::Date =>
            {
                fields.decode_date(text)
            }
            Some(point) if point > 2 => fields.decode_concatenated(text, true),
            Some(_) => Err(DateTimeError::Syntax),
            None if text.len() > 4 => fields.decode_concatenated(text, true),
            None => fields.decode_number(text, fields.seen | mask::DATE),
        };
    }
    let has_date = fields.has(mask::DATE);
    match point {
        Some(_) if fields.seen & mask::DATE == 0 => fields.decode_date(text),
        Some(point) if point > 2 => fields.decode_concatenated(text, has_date),
        None if text.len() >= 6 && !(fields.seen & mask::DATE != 0 && fields.seen & mask::TIME != 0) => {
            fields.decode_concatenated(text, has_date)
        }
        _ => fields.decode_number(text, fields.seen),
    }
}

/// Parses a date into days since 2000-01-01.
pub fn parse_date(input: &str, context: &TextContext) -> Result<i32> {
    let fields =
        decode_datetime(input, context, false).map_err(|error| error.into_sql_error("date", input))?;
    let days = match fields.special {
        Some(SpecialValue::Infinity) => return Ok(i32::MAX),
        Some(SpecialValue::NegInfinity) => return Ok(i32::MIN),
        Some(_) => -10_957,
        None => fields.days(),
    };
    if !(i64::from(MIN_DATE)..i64::from(END_DATE)).contains(&days) {
        return Err(SqlError::new(SqlState::DATETIME_OVERFLOW, format!("date out of range: \"{input}\"")));
    }
    Ok(days as i32)
}

/// Parses a time of day into microseconds since midnight.
pub fn parse_time(input: &str, context: &TextContext) -> Result<i64> {
    const TYPE: &str = "time";
    let fields = decode_time_only(input, context, TYPE)?;
    match &fields.zone {
        // The zone's offset varies and cannot be determined without a date.
        Some(ZoneSpec::Rules(zone))
            if fields.seen & mask::DATE == 0 && timezone::fixed_offset(zone).is_none() =>
        {
            Err(DateTimeError::Syntax.into_sql_error(TYPE, input))
        }
        _ => Ok(fields.time()),
    }
}

/// Parses a timetz into microseconds since midnight and seconds east of Greenwich. A named zone
/// whose offset varies requires a date.
pub fn parse_timetz(input: &str, context: &TextContext) -> Result<(i64, i32)> {
    const TYPE: &str = "time with time zone";
    let fields = decode_time_only(input, context, TYPE)?;
    let today = to_local(context.transaction_time, &context.time_zone).div_euclid(MICROS_PER_DAY);
    let (days, has_date_field) = match fields.seen & mask::DATE {
        0 => (today, false),
        mask::DATE => (fields.days(), true),
        _ => return Err(DateTimeError::Syntax.into_sql_error(TYPE, input)),
    };
    // A Julian day can lie far outside the timestamp range. The date only selects the zone offset.
    let local = days.clamp(-100_000_000, 100_000_000) * MICROS_PER_DAY + fields.time();
    let offset = match &fields.zone {
        Some(ZoneSpec::Rules(zone)) if !has_date_field => match timezone::fixed_offset(zone) {
            Some(offset) => offset,
            None => return Err(DateTimeError::Syntax.into_sql_error(TYPE, input)),
        },
        Some(zone) => zone.offset_of_local(local),
        None => timezone::offset_of_local(&context.time_zone, local),
    };
    Ok((fields.time(), offset))
}

fn decode_time_only(input: &str, context: &TextContext, type_name: &str) -> Result<DateTimeFields> {
    let fields =
        decode_datetime(input, context, true).and_then(|fields| fields.check_time().map(|()| fields));
    fields.map_err(|error| error.into_sql_error(type_name, input))
}

/// Parses a timestamp into microseconds since 2000-01-01. A zone in the input is ignored.
pub fn parse_timestamp(input: &str, context: &TextContext) -> Result<i64> {
    let (local, _) = parse_local_time(input, "timestamp", context)?;
    match local {
        i64::MAX | i64::MIN => Ok(local),
        _ => check_timestamp(local.into()).map_err(|_| out_of_range(input)),
    }
}

/// Parses a timestamptz into microseconds since 2000-01-01 UTC.
pub fn parse_timestamptz(input: &str, context: &TextContext) -> Result<i64> {
    let (local, zone) = parse_local_time(input, "timestamp with time zone", context)?;
    if local == i64::MAX || local == i64::MIN {
        return Ok(local);
    }
    let instant = match zone {
        Some(zone) => {
            i128::from(local) - i128::from(zone.offset_of_local(local)) * i128::from(MICROS_PER_SECOND)
        }
        None => from_local(local, &context.time_zone).into(),
    };
    check_timestamp(instant).map_err(|_| out_of_range(input))
}

fn out_of_range(input: &str) -> SqlError {
    SqlError::new(SqlState::DATETIME_OVERFLOW, format!("timestamp out of range: \"{input}\""))
}

fn parse_local_time(input: &str, type_name: &str, context: &TextContext) -> Result<(i64, Option<ZoneSpec>)> {
    let fields =
        decode_datetime(input, context, false).map_err(|error| error.into_sql_error(type_name, input))?;
    match fields.special {
        Some(SpecialValue::Infinity) => return Ok((i64::MAX, None)),
        Some(SpecialValue::NegInfinity) => return Ok((i64::MIN, None)),
        Some(_) => return Ok((-10_957 * MICROS_PER_DAY, Some(ZoneSpec::Fixed(0)))),
        None => {}
    }
    let local = i128::from(fields.days()) * i128::from(MICROS_PER_DAY) + i128::from(fields.time());
    // Leave the range check to the caller: the UTC value can be in range even if the local time is
    // not.
    let local = i64::try_from(local).map_err(|_| out_of_range(input))?;
    Ok((local, fields.zone))
}
