-- A large pattern on a long text takes the interruptible search. The added alternative never matches.
CREATE TABLE patterns (n serial, p text);
INSERT INTO patterns (p) VALUES ('a|abc'), (' *'), ('^a'), ('d$'), ('$'), ('(?n)^b'), ('\mb\w*'), ('\y'), ('c\Y'), ('é+'), ('q'), ('(a+)(b*)(.*)'), ('(z)?( +)(b|é)'), ('(?i)(ABC)[^x]*(\d)');
CREATE TABLE texts (m serial, t text);
INSERT INTO texts (t) VALUES (repeat(E'aabc 12\nbcd', 3) || repeat(' ', 9000) || 'bd'), ('éé abc béc' || repeat(' ', 9000) || 'é7');
CREATE VIEW searches AS SELECT n, m, t, p || '|(?:#{250}){4}' AS p FROM patterns, texts ORDER BY n, m;
SELECT n, m, t ~ p, regexp_count(t, p), regexp_instr(t, p, 2), md5(regexp_replace(t, p, '<\1|\2|\&>', 'g')) FROM searches ORDER BY n, m;
