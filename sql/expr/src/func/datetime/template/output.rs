//! `to_char` for timestamps and intervals: formats a value according to a template (PostgreSQL's
//! `DCH_to_char`).

use cairn_sql_types::datetime::{MICROS_PER_DAY, MICROS_PER_SECOND, civil_from_days, days_from_civil};
use cairn_sql_types::{Interval, Result, SqlError, SqlState, interrupt, timezone};
use jiff::tz::TimeZone;

use super::super::extract::{iso_week, weekday};
use super::{LetterCase, TemplateField, TemplateToken, ordinal_suffix, tokenize};

pub(super) const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
pub(super) const DAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
pub(super) const ROMAN: [&str; 12] =
    ["I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII"];

/// A timestamp or interval broken down into fields. Those of an interval may be negative.
pub(in super::super) struct DateTimeParts {
    /// Days since 2000-01-01, or `None` for an interval.
    days: Option<i64>,
    year: i64,
    month: i64,
    day: i64,
    day_of_year: i64,
    /// Microseconds since midnight, or the whole time part of an interval.
    time: i64,
    /// UTC offset in seconds and zone abbreviation, for a `timestamptz`.
    zone: Option<(i32, String)>,
}

impl DateTimeParts {
    pub(in super::super) fn from_timestamp(micros: i64) -> DateTimeParts {
        let days = micros.div_euclid(MICROS_PER_DAY);
        let (year, month, day) = civil_from_days(days);
        DateTimeParts {
            days: Some(days),
            year: year.into(),
            month: month.into(),
            day: day.into(),
            day_of_year: days - days_from_civil(year, 1, 1) + 1,
            time: micros.rem_euclid(MICROS_PER_DAY),
            zone: None,
        }
    }

    pub(in super::super) fn from_timestamptz(micros: i64, zone: &TimeZone) -> DateTimeParts {
        let offset = timezone::offset_at(zone, micros);
        let zone = Some((offset, timezone::abbreviation_at(zone, micros)));
        DateTimeParts {
            zone,
            ..DateTimeParts::from_timestamp(micros + i64::from(offset) * MICROS_PER_SECOND)
        }
    }

    pub(in super::super) fn from_interval(span: Interval) -> DateTimeParts {
        let (months, day) = (i64::from(span.months), i64::from(span.days));
        DateTimeParts {
            days: None,
            year: months / 12,
            month: months % 12,
            day,
            day_of_year: months * 30 + day,
            time: span.micros,
            zone: None,
        }
    }

    /// Returns the days since 2000-01-01, or an error for an interval. Used by patterns that need a
    /// calendar date.
    fn require_date(&self) -> Result<i64> {
        self.days.ok_or_else(|| {
            let message = "invalid format specification for an interval value";
            SqlError::new(SqlState::INVALID_DATETIME_FORMAT, message)
                .hint("Intervals are not tied to specific calendar dates.")
        })
    }

    /// Converts an astronomical year to a positive AD or BC year. The years of an interval are
    /// unchanged.
    fn display_year(&self, year: i64) -> i64 {
        if self.days.is_some() && year <= 0 { 1 - year } else { year }
    }

    fn format_field(&self, field: &TemplateField) -> Result<String> {
        // A minus sign adds one to the width.
        let number = |value: i64, width: usize| match field.fill_mode {
            true => value.to_string(),
            false => format!("{value:0width$}", width = width + usize::from(value < 0)),
        };
        let word = |word: &str, width: usize| {
            let word = field.case.apply(word);
            if field.fill_mode { word } else { format!("{word:width$}") }
        };
        let seconds = self.time / MICROS_PER_SECOND;
        let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
        let fraction = self.time % MICROS_PER_SECOND;
        let year = self.display_year(self.year);
        let iso_year = || Ok::<_, SqlError>(self.display_year(iso_week(self.require_date()?).0.into()));
        let offset = || {
            self.require_date()?;
            let offset = self.zone.as_ref().map_or(0, |(offset, _)| *offset);
            Ok::<_, SqlError>((
                if offset < 0 { '-' } else { '+' },
                offset.abs() / 3600,
                offset.abs() / 60 % 60,
            ))
        };
        Ok(match field.name {
            "A.M." | "P.M." => field.case.apply(if hour.rem_euclid(24) >= 12 { "P.M." } else { "A.M." }),
            "AM" | "PM" => field.case.apply(if hour.rem_euclid(24) >= 12 { "PM" } else { "AM" }),
            "HH" | "HH12" => number(if hour % 12 == 0 { 12 } else { hour % 12 }, 2),
            "HH24" => number(hour, 2),
            "MI" => number(minute, 2),
            "SS" => number(second, 2),
            "FF1" => format!("{:01}", fraction / 100_000),
            "FF2" => format!("{:02}", fraction / 10_000),
            "FF3" | "MS" => format!("{:03}", fraction / 1000),
            "FF4" => format!("{:04}", fraction / 100),
            "FF5" => format!("{:05}", fraction / 10),
            "FF6" | "US" => format!("{fraction:06}"),
            "SSSS" | "SSSSS" => seconds.to_string(),
            "TZ" => {
                self.require_date()?;
                self.zone.as_ref().map_or(String::new(), |(_, name)| match field.case {
                    LetterCase::Lower => name.to_lowercase(),
                    _ => name.clone(),
                })
            }
            "TZH" => {
                let (sign, hours, _) = offset()?;
                format!("{sign}{hours:02}")
            }
            "TZM" => format!("{:02}", offset()?.2),
            "OF" => {
                let (sign, hours, minutes) = offset()?;
                let hours = if field.fill_mode { hours.to_string() } else { format!("{hours:02}") };
                if minutes == 0 { format!("{sign}{hours}") } else { format!("{sign}{hours}:{minutes:02}") }
            }
            "A.D." | "B.C." => {
                self.require_date()?;
                field.case.apply(if self.year <= 0 { "B.C." } else { "A.D." })
            }
            "AD" | "BC" => {
                self.require_date()?;
                field.case.apply(if self.year <= 0 { "BC" } else { "AD" })
            }
            "MONTH" => {
                self.require_date()?;
                word(MONTHS[self.month as usize - 1], 9)
            }
            "MON" => {
                self.require_date()?;
                field.case.apply(&MONTHS[self.month as usize - 1][..3])
            }
            "MM" => number(self.month, 2),
            "DAY" => word(DAYS[weekday(self.require_date()?) as usize], 9),
            "DY" => field.case.apply(&DAYS[weekday(self.require_date()?) as usize][..3]),
            "DDD" => number(self.day_of_year, 3),
            "IDDD" => {
                let days = self.require_date()?;
                number((iso_week(days).1 - 1) * 7 + (weekday(days) + 6) % 7 + 1, 3)
            }
            "DD" => number(self.day, 2),
            "D" => (weekday(self.require_date()?) + 1).to_string(),
            "ID" => ((weekday(self.require_date()?) + 6) % 7 + 1).to_string(),
            "WW" => number((self.day_of_year - 1) / 7 + 1, 2),
            "IW" => number(iso_week(self.require_date()?).1, 2),
            "Q" if self.month == 0 => String::new(),
            "Q" => ((self.month - 1) / 3 + 1).to_string(),
            "CC" => {
                let century = match (self.days, self.year) {
                    (None, year) => year / 100,
                    (_, year) if year > 0 => (year - 1) / 100 + 1,
                    (_, year) => year / 100 - 1,
                };
                if century.abs() > 99 { century.to_string() } else { number(century, 2) }
            }
            "Y,YYY" => format!("{},{:03}", year / 1000, year % 1000),
            "YYYY" => number(year, 4),
            "YYY" => number(year % 1000, 3),
            "YY" => number(year % 100, 2),
            "Y" => (year % 10).to_string(),
            "IYYY" => number(iso_year()?, 4),
            "IYY" => number(iso_year()? % 1000, 3),
            "IY" => number(iso_year()? % 100, 2),
            "I" => (iso_year()? % 10).to_string(),
            "RM" if self.month == 0 && self.year == 0 => String::new(),
            // For an interval, negative months count back from December. Whole years give December,
            // or January if negative.
            "RM" => {
                let month = match self.month {
                    0 if self.year < 0 => 1,
                    0 => 12,
                    month if month < 0 => month + 13,
                    month => month,
                };
                word(ROMAN[month as usize - 1], 4)
            }
            "W" => ((self.day - 1) / 7 + 1).to_string(),
            "J" => match self.days {
                Some(days) => (days + 2_451_545).to_string(),
                None => (julian(self.year, self.month, self.day)).to_string(),
            },
            // `FX` only affects parsing.
            _ => String::new(),
        })
    }
}

/// Returns the Julian day of an interval's fields, taken as a date.
fn julian(year: i64, month: i64, day: i64) -> i64 {
    let months = year * 12 + month - 1;
    days_from_civil(months.div_euclid(12) as i32, months.rem_euclid(12) as u32 + 1, 1) + day - 1 + 2_451_545
}

/// Formats a timestamp or an interval according to `template`.
pub(in super::super) fn to_char(value: &DateTimeParts, template: &str) -> Result<String> {
    let mut out = String::new();
    for token in tokenize(template) {
        interrupt::checkpoint();
        match token {
            TemplateToken::Separator(c) | TemplateToken::Space(c) | TemplateToken::Text(c) => out.push(c),
            TemplateToken::Field(field) => {
                let formatted = value.format_field(&field)?;
                out.push_str(&formatted);
                if let Some(case) = field.ordinal {
                    out.push_str(ordinal_suffix(&formatted, case == LetterCase::Upper));
                }
            }
        }
    }
    Ok(out)
}
