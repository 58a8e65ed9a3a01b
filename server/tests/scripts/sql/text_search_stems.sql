-- Rules that the stemmers of PostgreSQL 18 have, and older revisions lack.
SELECT language, word, ts_lexize((language || '_stem')::regdictionary, word)
FROM (VALUES ('english', 'added ebbing erred upped odds hopped'),
  ('french', 'égoïsme haïr haïssait maïs ouïe aiguë naïve naïvement héroïque canoës coïncidence'),
  ('german', 'hörerin lehrerinnen mitteln rätselns kölns sozialsystem maedchen quelle feuer groesse erin atem'),
  ('greek', 'ιστό ιού ίδιο ίσα'), ('romanian', 'unităţii unității susțineți'), ('russian', 'чертёнок'),
  ('swedish', 'nervöst barnrösten röst förtröstlig'), ('turkish', 'leri konya''da d''or')) v (language, words),
  string_to_table(words, ' ') word;
SELECT to_tsvector('greek', 'ίδιο ιστό') @@ to_tsquery('greek', 'ιστό');

-- Digits and foreign letters are not consonants.
SELECT word, ts_lexize('finnish_stem', word) AS finnish, ts_lexize('danish_stem', word) AS danish
FROM string_to_table('garcía coruñassa elysée garcíoa garcíissa müllerin 2000 0x0e00 bestemmelse', ' ') word;
