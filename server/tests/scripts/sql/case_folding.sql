-- Only the provider libc folds by converting to lower case.
CREATE TABLE letters (word text);
INSERT INTO letters VALUES ('AẞßςΣµſİıᏸᎠ');
SELECT casefold(word COLLATE pg_c_utf8), lower(word COLLATE pg_c_utf8), casefold(word COLLATE pg_unicode_fast),
  casefold('Σς' COLLATE pg_c_utf8) FROM letters;
