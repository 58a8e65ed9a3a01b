-- An excerpt starts from the shortest passage that matches.
SELECT ts_headline('simple', 'river stone field cloud grass river bridge tower', 'river & bridge', 'MaxFragments=1, MaxWords=7, MinWords=1');
SELECT ts_headline('simple', 'river stone field cloud grass river bridge tower', 'river <-> bridge', 'MaxWords=8, MinWords=2');
-- Of equal fragments, the earliest are taken.
SELECT ts_headline('simple', 'river north field river south field river eastern field river western', 'river', 'MaxFragments=2, MaxWords=2, MinWords=1');
-- The words can be far apart.
SELECT ts_headline('simple', 'start river ' || repeat('field ', 200) || 'bridge tower', 'river & bridge', 'MaxFragments=2, MaxWords=2, MinWords=1');
-- A negation applies to the whole text.
SELECT ts_headline('simple', 'stone field cloud river grass bridge', 'river & !bridge', 'MaxWords=3, MinWords=2');
SELECT ts_headline('simple', 'river', 'river'::tsquery, 'MinWords=40');
SELECT ts_headline('simple', 'river', 'river'::tsquery, 'MinWords=0');
