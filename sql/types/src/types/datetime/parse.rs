//! Input of dates, times and timestamps.
//!
//! The text is cut into pieces ([`super::pieces`]). Each goes to the part of the date or time that it can only be, given
//! what was there before it; what stays ambiguous is settled by `DateStyle`'s order. A part that comes twice is an error.

use super::pieces::{Label, Look, Meaning, Moment, Piece, cut};
use super::{
    END_DATE, MICROS_PER_DAY, MICROS_PER_SECOND, MIN_DATE, check_timestamp, civil_from_days, days_from_civil,
    days_in_month, from_local, to_local,
};
use crate::types::context::{DateOrder, TextContext};
use crate::types::timezone::{self, Named};
use crate::{Result, SqlError, SqlState};

/// Why a text is no date.
#[derive(Debug)]
pub enum Failure {
    /// Not a date at all.
    Syntax,
    /// A field out of its range.
    Field,
    /// A month or day out of range, which another order of fields might cure.
    MonthDay,
    /// A time zone that does not exist.
    Zone(String),
    /// An offset out of range.
    Displacement,
}

impl Failure {
    /// As PostgreSQL reports it.
    pub fn error(self, type_name: &str, input: &str) -> SqlError {
        match self {
            Failure::Syntax => SqlError::new(
                SqlState::INVALID_DATETIME_FORMAT,
                format!("invalid input syntax for type {type_name}: \"{input}\""),
            ),
            Failure::Field => SqlError::new(
                SqlState::DATETIME_OVERFLOW,
                format!("date/time field value out of range: \"{input}\""),
            ),
            Failure::MonthDay => Failure::Field
                .error(type_name, input)
                .hint("Perhaps you need a different \"datestyle\" setting."),
            Failure::Zone(name) => SqlError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("time zone \"{name}\" not recognized"),
            ),
            Failure::Displacement => SqlError::new(
                SqlState::INVALID_TIME_ZONE_DISPLACEMENT,
                format!("time zone displacement out of range: \"{input}\""),
            ),
        }
    }
}

type Parsed<T> = std::result::Result<T, Failure>;

/// Parts that a text has named, as bits.
mod part {
    pub const YEAR: u32 = 1;
    pub const MONTH: u32 = 1 << 1;
    pub const DAY: u32 = 1 << 2;
    pub const DATE: u32 = YEAR | MONTH | DAY;
    pub const HOUR: u32 = 1 << 3;
    pub const MINUTE: u32 = 1 << 4;
    pub const SECOND: u32 = 1 << 5;
    pub const TIME: u32 = HOUR | MINUTE | SECOND;
    pub const ZONE: u32 = 1 << 6;
    /// `dst` behind a zone.
    pub const SUMMER: u32 = 1 << 7;
    pub const DAY_OF_YEAR: u32 = 1 << 8;
    pub const WEEKDAY: u32 = 1 << 9;
    pub const HALF: u32 = 1 << 10;
    pub const ERA: u32 = 1 << 11;
    pub const MOMENT: u32 = 1 << 12;
}

/// What has been read so far.
#[derive(Default)]
struct Reading {
    order: Option<DateOrder>,
    /// The parts that are there.
    seen: u32,
    year: i32,
    month: i32,
    day: i32,
    day_of_year: i32,
    hour: i32,
    minute: i32,
    second: i32,
    micros: i64,
    /// The year had two digits or one.
    is_short: bool,
    /// The month had a name.
    is_named: bool,
    /// The date came as a Julian day, so that the year is as it counts.
    is_julian: bool,
    is_bc: bool,
    is_afternoon: Option<bool>,
    zone: Option<Named>,
    /// What the next number is.
    label: Option<Label>,
    /// Infinity or the epoch, which stand by themselves.
    moment: Option<Moment>,
}

fn integer(text: &str) -> Parsed<i32> {
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
        return Err(Failure::Syntax);
    }
    text.parse().map_err(|_| Failure::Field)
}

/// Microseconds of what stands behind a point.
fn fraction(digits: &str) -> Parsed<i64> {
    if !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(Failure::Syntax);
    }
    let value: f64 = format!("0.{digits}0").parse().map_err(|_| Failure::Syntax)?;
    Ok((value * 1e6).round_ties_even() as i64)
}

/// Seconds east of Greenwich.
fn offset(text: &str) -> Parsed<i32> {
    let unsigned = text.strip_prefix(['+', '-']).ok_or(Failure::Syntax)?;
    let parts: Vec<&str> = unsigned.split(':').collect();
    if parts.len() > 3 || !unsigned.bytes().all(|b| b.is_ascii_digit() || b == b':') {
        return Err(Failure::Syntax);
    }
    let mut numbers = [0i32; 3];
    for (number, part) in numbers.iter_mut().zip(parts.iter().filter(|part| !part.is_empty())) {
        *number = part.parse().map_err(|_| Failure::Displacement)?;
    }
    let [mut hours, mut minutes, seconds] = numbers;
    if parts.len() == 1 && text.len() > 3 {
        (hours, minutes) = (hours / 100, hours % 100);
    }
    if hours > 15 || minutes >= 60 || seconds >= 60 {
        return Err(Failure::Displacement);
    }
    let east = (hours * 60 + minutes) * 60 + seconds;
    Ok(if text.starts_with('-') { -east } else { east })
}

/// An offset with a sign, in seconds east of Greenwich. `None`: it is something else; `Err`: it is out of range.
pub fn parse_offset(text: &str) -> Option<std::result::Result<i32, Failure>> {
    match offset(text) {
        Err(Failure::Syntax) => None,
        found => Some(found),
    }
}

/// Adds parts to those that there are. None comes twice.
fn join(seen: &mut u32, new: u32) -> Parsed<()> {
    if *seen & new != 0 {
        return Err(Failure::Syntax);
    }
    *seen |= new;
    Ok(())
}

impl Reading {
    fn has(&self, parts: u32) -> bool {
        self.seen & parts == parts
    }

    /// `HH:MM[:SS[.f]]`, or `MM:SS.f`.
    fn clock(&mut self, text: &str) -> Parsed<u32> {
        let (whole, behind) =
            text.split_once('.').map_or((text, None), |(whole, behind)| (whole, Some(behind)));
        let numbers = whole.split(':').map(integer).collect::<Parsed<Vec<i32>>>()?;
        self.micros = behind.map_or(Ok(0), fraction)?;
        (self.hour, self.minute, self.second) = match (numbers.as_slice(), behind) {
            (&[minute, second], Some(_)) => (0, minute, second),
            (&[hour, minute], None) => (hour, minute, 0),
            (&[hour, minute, second], _) => (hour, minute, second),
            _ => return Err(Failure::Syntax),
        };
        if self.minute > 59 || self.second > 60 {
            return Err(Failure::Field);
        }
        Ok(part::TIME)
    }

    /// Hours, minutes, seconds fit a day; midnight may be its end.
    fn check_time(&self) -> Parsed<()> {
        let time = self.time();
        let fits = self.hour <= 24 && self.minute < 60 && self.second <= 60 && time <= MICROS_PER_DAY;
        if fits { Ok(()) } else { Err(Failure::Field) }
    }

    fn time(&self) -> i64 {
        let minutes = i64::from(self.hour) * 60 + i64::from(self.minute);
        (minutes * 60 + i64::from(self.second)) * MICROS_PER_SECOND + self.micros
    }

    /// Digits that are a whole date, `20011225`, or a whole time, `040506.789`. `has_date`: no date is wanted any more.
    fn packed(&mut self, text: &str, has_date: bool) -> Parsed<u32> {
        let (digits, behind) =
            text.split_once('.').map_or((text, None), |(whole, behind)| (whole, Some(behind)));
        if !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(Failure::Syntax);
        }
        let part = |from: usize, to: usize| integer(&digits[from..to]);
        let length = digits.len();
        if let Some(behind) = behind {
            self.micros = fraction(behind)?;
        } else if !has_date && length >= 6 {
            (self.day, self.month) = (part(length - 2, length)?, part(length - 4, length - 2)?);
            self.year = part(0, length - 4)?;
            self.is_short = length == 6;
            return Ok(part::DATE);
        }
        if self.has(part::TIME) || !matches!(length, 4 | 6) {
            return Err(Failure::Syntax);
        }
        (self.hour, self.minute) = (part(0, 2)?, part(2, 4)?);
        self.second = if length == 6 { part(4, 6)? } else { 0 };
        Ok(part::TIME)
    }

    /// A number by itself, or one of a date's: what it is follows from the parts that are there.
    fn number(&mut self, text: &str, seen: u32) -> Parsed<u32> {
        let (whole, behind) =
            text.split_once('.').map_or((text, None), |(whole, behind)| (whole, Some(behind)));
        let value = integer(whole)?;
        if let Some(behind) = behind {
            if whole.len() > 2 {
                return self.packed(text, true);
            }
            self.micros = fraction(behind)?;
        }
        let length = text.len();
        let dated = seen & part::DATE;
        if length == 3 && dated == part::YEAR && (1..=366).contains(&value) {
            self.day_of_year = value;
            return Ok(part::DAY_OF_YEAR | part::MONTH | part::DAY);
        }
        let order = self.order.unwrap_or(DateOrder::Mdy);
        let is_year = length >= 3 || order == DateOrder::Ymd;
        let found = match dated {
            0 if is_year => part::YEAR,
            0 if order == DateOrder::Dmy => part::DAY,
            0 => part::MONTH,
            part::YEAR | part::DAY => part::MONTH,
            part::MONTH if self.is_named && is_year => part::YEAR,
            part::MONTH => part::DAY,
            // The first number was the day after all: 08-Jan-1999 where the year comes first.
            dated if dated == part::YEAR | part::MONTH && self.is_named && length >= 3 && self.is_short => {
                (self.day, self.year, self.is_short) = (self.year, value, false);
                return Ok(part::DAY);
            }
            dated if dated == part::YEAR | part::MONTH => part::DAY,
            dated if dated == part::MONTH | part::DAY => part::YEAR,
            part::DATE => return self.packed(text, true),
            _ => return Err(Failure::Syntax),
        };
        match found {
            part::YEAR => (self.year, self.is_short) = (value, length <= 2),
            part::MONTH => self.month = value,
            _ => self.day = value,
        }
        Ok(found)
    }

    /// A date whose parts have signs between them.
    fn date(&mut self, text: &str) -> Parsed<u32> {
        let mut parts: Vec<&str> = Vec::new();
        let mut rest = text.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
        while !rest.is_empty() {
            let is_digit = rest.starts_with(|c: char| c.is_ascii_digit());
            let belongs = |c: char| if is_digit { c.is_ascii_digit() } else { c.is_ascii_alphabetic() };
            let (part, behind) = rest.split_at(rest.find(|c: char| !belongs(c)).unwrap_or(rest.len()));
            parts.push(part);
            let next = behind.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
            if next.is_empty() && behind.len() > 1 {
                return Err(Failure::Syntax);
            }
            rest = next;
        }
        let mut seen = self.seen;
        // A month's name leaves no doubt, so it comes first.
        for part in parts.iter().filter(|part| part.starts_with(|c: char| c.is_ascii_alphabetic())) {
            match Meaning::of(part) {
                Some(Meaning::Month(month)) => {
                    (self.month, self.is_named) = (month, true);
                    join(&mut seen, part::MONTH)?;
                }
                Some(Meaning::Filler) => {}
                _ => return Err(Failure::Syntax),
            }
        }
        for part in parts.iter().filter(|part| part.starts_with(|c: char| c.is_ascii_digit())) {
            let new = self.number(part, seen)?;
            join(&mut seen, new)?;
        }
        if seen & !(part::DAY_OF_YEAR | part::ZONE) != part::DATE {
            return Err(Failure::Syntax);
        }
        Ok(seen & !self.seen)
    }

    /// A number behind a letter that says what it is.
    fn labeled(&mut self, label: Label, text: &str) -> Parsed<u32> {
        if label == Label::Time {
            let found = self.packed(text, true)?;
            return if found == part::TIME { Ok(found) } else { Err(Failure::Syntax) };
        }
        let (whole, behind) =
            text.split_once('.').map_or((text, None), |(whole, behind)| (whole, Some(behind)));
        let value = integer(whole)?;
        if behind.is_some() && !matches!(label, Label::Julian | Label::Second) {
            return Err(Failure::Syntax);
        }
        Ok(match label {
            Label::Year => {
                self.year = value;
                part::YEAR
            }
            // Behind an hour, `m` are minutes.
            Label::Month if self.has(part::MONTH | part::HOUR) => {
                self.minute = value;
                part::MINUTE
            }
            Label::Month => {
                self.month = value;
                part::MONTH
            }
            Label::Day => {
                self.day = value;
                part::DAY
            }
            Label::Hour => {
                self.hour = value;
                part::HOUR
            }
            Label::Minute => {
                self.minute = value;
                part::MINUTE
            }
            Label::Second => {
                self.second = value;
                self.micros = behind.map_or(Ok(0), fraction)?;
                part::SECOND
            }
            Label::Julian => {
                self.julian(value)?;
                match behind {
                    None => part::DATE,
                    Some(behind) => {
                        let part: f64 = format!("0.{behind}0").parse().map_err(|_| Failure::Syntax)?;
                        self.set_time((part * MICROS_PER_DAY as f64) as i64);
                        part::DATE | part::TIME
                    }
                }
            }
            Label::Time | Label::Other => return Err(Failure::Syntax),
        })
    }

    fn julian(&mut self, day: i32) -> Parsed<()> {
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

    /// Digits and signs where a date cannot be any more: a time with an offset (`040506-08`), or a zone's name.
    fn zoned(&mut self, text: &str, has_date: bool) -> Parsed<u32> {
        if text.starts_with(|c: char| c.is_ascii_digit()) {
            let sign = text.find('-').ok_or(Failure::Syntax)?;
            if self.has(part::TIME) {
                return Err(Failure::Syntax);
            }
            self.zone = Some(Named::Fixed(offset(&text[sign..])?));
            return Ok(self.packed(&text[..sign], has_date)? | part::ZONE);
        }
        let zone = timezone::by_name(text).ok_or_else(|| Failure::Zone(text.to_owned()))?;
        self.zone = Some(Named::Rules(zone));
        Ok(part::ZONE)
    }

    /// A word. `None`: it says nothing.
    fn word(&mut self, text: &str, context: &TextContext, only_time: bool) -> Parsed<Option<u32>> {
        if let Some(zone) = Named::abbreviation(text) {
            self.zone = Some(zone);
            return Ok(Some(part::ZONE));
        }
        let now = || to_local(context.transaction_time, &context.time_zone);
        let Some(meaning) = Meaning::of(text) else {
            let zone = timezone::by_name(text).ok_or(Failure::Syntax)?;
            self.zone = Some(Named::Rules(zone));
            return Ok(Some(part::ZONE));
        };
        Ok(Some(match meaning {
            Meaning::Filler => return Ok(None),
            Meaning::Moment(Moment::Now) => {
                let now = now();
                self.set_date(now.div_euclid(MICROS_PER_DAY));
                self.set_time(now.rem_euclid(MICROS_PER_DAY));
                self.is_julian = true;
                let offset = timezone::offset_at(&context.time_zone, context.transaction_time);
                self.zone = Some(Named::Fixed(offset));
                if only_time { part::TIME } else { part::DATE | part::TIME | part::ZONE }
            }
            Meaning::Moment(Moment::Midnight) => {
                self.set_time(0);
                self.zone = Some(Named::Fixed(0));
                part::TIME | part::ZONE
            }
            Meaning::Moment(_) if only_time => return Err(Failure::Syntax),
            Meaning::Moment(Moment::Day(distance)) => {
                self.set_date(now().div_euclid(MICROS_PER_DAY) + i64::from(distance));
                self.is_julian = true;
                part::DATE
            }
            Meaning::Moment(moment) => {
                self.moment = Some(moment);
                part::MOMENT
            }
            Meaning::Month(month) => {
                // What came before was the day then: 27 Feb.
                let was_day = self.has(part::MONTH)
                    && !self.is_named
                    && !self.has(part::DAY)
                    && (1..=31).contains(&self.month);
                if was_day {
                    self.day = self.month;
                }
                (self.month, self.is_named) = (month, true);
                if was_day { part::DAY } else { part::MONTH }
            }
            Meaning::Weekday => part::WEEKDAY,
            Meaning::Afternoon(is_afternoon) => {
                self.is_afternoon = Some(is_afternoon);
                part::HALF
            }
            Meaning::BeforeChrist(is_bc) => {
                self.is_bc = is_bc;
                part::ERA
            }
            Meaning::Summer => {
                let standard = self.zone.take().map_or(0, |zone| match zone {
                    Named::Fixed(seconds) => seconds,
                    Named::Rules(zone) | Named::Abbreviation(_, zone) => {
                        timezone::offset_at(&zone, context.transaction_time)
                    }
                });
                self.zone = Some(Named::Fixed(standard + 3600));
                part::SUMMER
            }
            Meaning::Label(label) => {
                if self.label.replace(label).is_some() {
                    return Err(Failure::Syntax);
                }
                return Ok(None);
            }
        }))
    }

    /// Year, month and day by the rules for what was written.
    fn finish_date(&mut self) -> Parsed<()> {
        if self.has(part::YEAR) && !self.is_julian {
            if self.is_bc {
                self.year = if self.year > 0 { 1 - self.year } else { return Err(Failure::Field) };
            } else if self.is_short {
                self.year += if self.year < 70 { 2000 } else { 1900 };
            } else if self.year <= 0 {
                return Err(Failure::Field);
            }
        }
        if self.has(part::DAY_OF_YEAR) {
            self.set_date(days_from_civil(self.year, 1, 1) + i64::from(self.day_of_year) - 1);
        }
        if self.has(part::MONTH) && !(1..=12).contains(&self.month) {
            return Err(Failure::MonthDay);
        }
        if self.has(part::DAY) && !(1..=31).contains(&self.day) {
            return Err(Failure::MonthDay);
        }
        if self.has(part::DATE) && self.day > days_in_month(self.year, self.month as u32) as i32 {
            return Err(Failure::Field);
        }
        Ok(())
    }

    fn finish_time(&mut self) -> Parsed<()> {
        if let Some(is_afternoon) = self.is_afternoon {
            match self.hour {
                13.. => return Err(Failure::Field),
                12 if !is_afternoon => self.hour = 0,
                0..=11 if is_afternoon => self.hour += 12,
                _ => {}
            }
        }
        Ok(())
    }

    fn days(&self) -> i64 {
        days_from_civil(self.year, self.month as u32, self.day as u32)
    }
}

/// Reads all pieces. A time takes a date beside it only where the zone needs it.
fn read(input: &str, context: &TextContext, only_time: bool) -> Parsed<Reading> {
    let pieces = cut(input)?;
    let mut reading = Reading { order: Some(context.date_order), ..Reading::default() };
    for (at, piece) in pieces.iter().enumerate() {
        let Piece { look, text } = piece;
        let found = match look {
            Look::Date => date_like(&mut reading, &pieces, at, only_time)?,
            Look::Time => {
                if reading.label.take().is_some_and(|label| label != Label::Time) {
                    return Err(Failure::Syntax);
                }
                let found = reading.clock(text)?;
                if !only_time {
                    reading.check_time()?;
                }
                found
            }
            Look::Offset => {
                reading.zone = Some(Named::Fixed(offset(text)?));
                part::ZONE
            }
            Look::Number => match reading.label.take() {
                Some(label) => reading.labeled(label, text)?,
                None => number_like(&mut reading, &pieces, at, only_time)?,
            },
            Look::Word | Look::Signed => {
                let Some(found) = reading.word(text, context, only_time)? else {
                    let sensible = reading.label != Some(Label::Time)
                        || (only_time || reading.has(part::DATE))
                            && pieces.get(at + 1).is_some_and(|next| {
                                matches!(next.look, Look::Number | Look::Time | Look::Date)
                            });
                    if sensible {
                        continue;
                    }
                    return Err(Failure::Syntax);
                };
                found
            }
        };
        join(&mut reading.seen, found)?;
    }
    if reading.label.is_some() {
        return Err(Failure::Syntax);
    }
    if reading.moment.is_none() {
        reading.finish_date()?;
        reading.finish_time()?;
        let wanted = if only_time { part::TIME } else { part::DATE };
        if !reading.has(wanted) {
            return Err(Failure::Syntax);
        }
        let has_rules = matches!(reading.zone, Some(Named::Rules(_)));
        if reading.has(part::SUMMER) && (has_rules || !reading.has(part::ZONE)) {
            return Err(Failure::Syntax);
        }
    }
    Ok(reading)
}

fn date_like(reading: &mut Reading, pieces: &[Piece], at: usize, only_time: bool) -> Parsed<u32> {
    let text = &pieces[at].text;
    let label = reading.label.take();
    if only_time {
        let is_dated = at == 0
            && pieces.len() >= 2
            && (pieces[pieces.len() - 1].look == Look::Date || pieces[1].look == Look::Time);
        return if is_dated { reading.date(text) } else { reading.zoned(text, true) };
    }
    match label {
        // A Julian day with an offset: J2452271-08.
        Some(Label::Julian) => {
            let digits = text.bytes().take_while(u8::is_ascii_digit).count();
            reading.julian(integer(&text[..digits])?)?;
            reading.zone = Some(Named::Fixed(offset(&text[digits..])?));
            Ok(part::DATE | part::TIME | part::ZONE)
        }
        Some(Label::Time) => reading.zoned(text, reading.has(part::DATE)),
        Some(_) => Err(Failure::Syntax),
        None if reading.has(part::MONTH | part::DAY) => reading.zoned(text, reading.has(part::DATE)),
        None => reading.date(text),
    }
}

fn number_like(reading: &mut Reading, pieces: &[Piece], at: usize, only_time: bool) -> Parsed<u32> {
    let text = &pieces[at].text;
    let point = text.find('.');
    if only_time {
        return match point {
            Some(_) if at == 0 && pieces.len() >= 2 && pieces[pieces.len() - 1].look == Look::Date => {
                reading.date(text)
            }
            Some(point) if point > 2 => reading.packed(text, true),
            Some(_) => Err(Failure::Syntax),
            None if text.len() > 4 => reading.packed(text, true),
            None => reading.number(text, reading.seen | part::DATE),
        };
    }
    let has_date = reading.has(part::DATE);
    match point {
        Some(_) if reading.seen & part::DATE == 0 => reading.date(text),
        Some(point) if point > 2 => reading.packed(text, has_date),
        None if text.len() >= 6 && !(reading.seen & part::DATE != 0 && reading.seen & part::TIME != 0) => {
            reading.packed(text, has_date)
        }
        _ => reading.number(text, reading.seen),
    }
}

/// Parses a date: days since 2000.
pub fn parse_date(input: &str, context: &TextContext) -> Result<i32> {
    let reading = read(input, context, false).map_err(|failure| failure.error("date", input))?;
    let days = match reading.moment {
        Some(Moment::Infinity) => return Ok(i32::MAX),
        Some(Moment::NegInfinity) => return Ok(i32::MIN),
        Some(_) => -10_957,
        None => reading.days(),
    };
    if !(i64::from(MIN_DATE)..i64::from(END_DATE)).contains(&days) {
        return Err(SqlError::new(SqlState::DATETIME_OVERFLOW, format!("date out of range: \"{input}\"")));
    }
    Ok(days as i32)
}

/// Parses a time of day: microseconds since midnight.
pub fn parse_time(input: &str, context: &TextContext) -> Result<i64> {
    const TYPE: &str = "time";
    let reading = time_only(input, context, TYPE)?;
    match &reading.zone {
        // Which offset would apply, only a date can tell.
        Some(Named::Rules(zone))
            if reading.seen & part::DATE == 0 && timezone::fixed_offset(zone).is_none() =>
        {
            Err(Failure::Syntax.error(TYPE, input))
        }
        _ => Ok(reading.time()),
    }
}

/// Parses a time of day with its offset: microseconds since midnight, and seconds east of Greenwich. A zone with summer
/// time needs a date beside it.
pub fn parse_timetz(input: &str, context: &TextContext) -> Result<(i64, i32)> {
    const TYPE: &str = "time with time zone";
    let reading = time_only(input, context, TYPE)?;
    let today = to_local(context.transaction_time, &context.time_zone).div_euclid(MICROS_PER_DAY);
    let (days, is_dated) = match reading.seen & part::DATE {
        0 => (today, false),
        part::DATE => (reading.days(), true),
        _ => return Err(Failure::Syntax.error(TYPE, input)),
    };
    let local = days * MICROS_PER_DAY + reading.time();
    let offset = match &reading.zone {
        Some(Named::Rules(zone)) if !is_dated => match timezone::fixed_offset(zone) {
            Some(offset) => offset,
            None => return Err(Failure::Syntax.error(TYPE, input)),
        },
        Some(zone) => zone.offset_of_local(local),
        None => timezone::offset_of_local(&context.time_zone, local),
    };
    Ok((reading.time(), offset))
}

fn time_only(input: &str, context: &TextContext, type_name: &str) -> Result<Reading> {
    let reading = read(input, context, true).and_then(|reading| reading.check_time().map(|()| reading));
    reading.map_err(|failure| failure.error(type_name, input))
}

/// Parses a timestamp without time zone (one given is ignored): microseconds since 2000.
pub fn parse_timestamp(input: &str, context: &TextContext) -> Result<i64> {
    let (local, _) = local_time(input, "timestamp", context)?;
    match local {
        i64::MAX | i64::MIN => Ok(local),
        _ => check_timestamp(local.into()).map_err(|_| out_of_range(input)),
    }
}

/// Parses a timestamp with time zone: microseconds since 2000 in UTC.
pub fn parse_timestamptz(input: &str, context: &TextContext) -> Result<i64> {
    let (local, zone) = local_time(input, "timestamp with time zone", context)?;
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

fn local_time(input: &str, type_name: &str, context: &TextContext) -> Result<(i64, Option<Named>)> {
    let reading = read(input, context, false).map_err(|failure| failure.error(type_name, input))?;
    match reading.moment {
        Some(Moment::Infinity) => return Ok((i64::MAX, None)),
        Some(Moment::NegInfinity) => return Ok((i64::MIN, None)),
        Some(_) => return Ok((-10_957 * MICROS_PER_DAY, Some(Named::Fixed(0)))),
        None => {}
    }
    let local = i128::from(reading.days()) * i128::from(MICROS_PER_DAY) + i128::from(reading.time());
    // An instant may lie within the bounds where its local time does not.
    let local = i64::try_from(local).map_err(|_| out_of_range(input))?;
    Ok((local, reading.zone))
}
