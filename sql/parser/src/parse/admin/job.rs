//! The grammar of backups, schedules and jobs.
//!
//! ```text
//! BACKUP [ DATABASE name ] INTO 'url' [ options ]
//! RESTORE [ DATABASE name | TABLE name ] FROM 'url' [ AS OF SYSTEM TIME time ] [ options ]
//! SHOW BACKUPS IN 'url' [ options ]
//! SHOW { JOBS | SCHEDULES }
//! { PAUSE | RESUME | CANCEL } JOB number
//! CREATE SCHEDULE name EVERY 'interval' FOR BACKUP ...
//! DROP SCHEDULE [ IF EXISTS ] name
//!
//! options: WITH ( name [ = 'value' ], ... )
//! ```

use cairn_sql_types::error::Result;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::Token;

use super::{AdminParser, AdminResult};
use crate::ast::{Backup, JobAction, JobOption, JobStatement, Restore, RestoreTarget, Secret};
use crate::parse::Parser;

impl Parser<'_> {
    /// Returns whether one of these statements starts at the current token, which is `word` in
    /// lower case.
    pub(in crate::parse) fn at_job_statement(&mut self, word: &str) -> Result<bool> {
        Ok(match word {
            "backup" | "restore" => true,
            "pause" | "resume" | "cancel" => self.peek_is_word(1, "job")?,
            "create" | "drop" => self.peek_is_word(1, "schedule")?,
            "show" => {
                let is_listing = self.peek_is_word(1, "jobs")?
                    || self.peek_is_word(1, "schedules")?
                    || self.peek_is_word(1, "backups")?;
                // `SHOW jobs.limit` shows a custom setting.
                is_listing && !self.peek_is(2, ".")?
            }
            _ => false,
        })
    }
}

impl AdminParser<'_, '_> {
    /// Returns `None`, without consuming a token, for any other administration statement.
    pub(super) fn parse_job_statement(&mut self) -> AdminResult<Option<JobStatement>> {
        let actions =
            [("PAUSE", JobAction::Pause), ("RESUME", JobAction::Resume), ("CANCEL", JobAction::Cancel)];
        for (word, action) in actions {
            if self.parse_words(&[word, "JOB"]) {
                return Ok(Some(JobStatement::Control { action, job: self.parse_signed_integer()? }));
            }
        }
        Ok(Some(if self.parse_words(&["BACKUP"]) {
            JobStatement::Backup(self.parse_backup()?)
        } else if self.parse_words(&["RESTORE"]) {
            JobStatement::Restore(Box::new(self.parse_restore()?))
        } else if self.parse_words(&["SHOW", "BACKUPS"]) {
            self.parser.expect_keyword_is(Keyword::IN)?;
            JobStatement::ShowBackups { url: self.parse_secret()?, options: self.parse_job_options()? }
        } else if self.parse_words(&["SHOW", "JOBS"]) {
            JobStatement::ShowJobs
        } else if self.parse_words(&["SHOW", "SCHEDULES"]) {
            JobStatement::ShowSchedules
        } else if self.parse_words(&["CREATE", "SCHEDULE"]) {
            let name = self.parse_with_main(Parser::ident)?;
            self.expect_word("EVERY")?;
            let every = self.parse_with_main(Parser::string)?;
            self.parser.expect_keyword_is(Keyword::FOR)?;
            self.expect_word("BACKUP")?;
            JobStatement::CreateSchedule { name, every, backup: self.parse_backup()? }
        } else if self.parse_words(&["DROP", "SCHEDULE"]) {
            let if_exists = self.parser.parse_keywords(&[Keyword::IF, Keyword::EXISTS]);
            JobStatement::DropSchedule { name: self.parse_with_main(Parser::ident)?, if_exists }
        } else {
            return Ok(None);
        }))
    }

    fn parse_backup(&mut self) -> AdminResult<Backup> {
        let has_database = self.parser.parse_keyword(Keyword::DATABASE);
        let database = has_database.then(|| self.parse_with_main(Parser::ident)).transpose()?;
        self.parser.expect_keyword_is(Keyword::INTO)?;
        Ok(Backup { database, url: self.parse_secret()?, options: self.parse_job_options()? })
    }

    fn parse_restore(&mut self) -> AdminResult<Restore> {
        let target = match self.parser.parse_one_of_keywords(&[Keyword::DATABASE, Keyword::TABLE]) {
            Some(Keyword::DATABASE) => RestoreTarget::Database(self.parse_with_main(Parser::ident)?),
            Some(_) => RestoreTarget::Table(self.parse_with_main(Parser::object_name)?),
            None => RestoreTarget::Cluster,
        };
        self.parser.expect_keyword_is(Keyword::FROM)?;
        let url = self.parse_secret()?;
        let has_time = self.parse_words(&["AS", "OF", "SYSTEM", "TIME"]);
        let as_of = has_time.then(|| self.parse_with_main(Parser::expr)).transpose()?;
        Ok(Restore { target, url, as_of, options: self.parse_job_options()? })
    }

    fn parse_job_options(&mut self) -> AdminResult<Vec<JobOption>> {
        if !self.parser.parse_keyword(Keyword::WITH) {
            return Ok(Vec::new());
        }
        self.parser.expect_token(&Token::LParen)?;
        let options = self.parse_comma_separated(|admin| {
            let name = admin.parse_with_main(Parser::label)?;
            let has_value = admin.parser.consume_token(&Token::Eq);
            Ok(JobOption { name, value: has_value.then(|| admin.parse_option_value()).transpose()? })
        })?;
        self.parser.expect_token(&Token::RParen)?;
        Ok(options)
    }

    fn parse_option_value(&mut self) -> AdminResult<Secret> {
        let Token::Number(digits, _) = self.parser.peek_token().token else { return self.parse_secret() };
        self.parser.advance_token();
        Ok(Secret(digits))
    }

    fn parse_secret(&mut self) -> AdminResult<Secret> {
        self.parse_with_main(Parser::string).map(Secret)
    }
}
