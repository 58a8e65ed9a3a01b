-- The longest of the leftmost matches.
SELECT substring('abcd' from 'a|abc'), substring('xabcd' from '(?:a|abc)(?:c?d?)'), substring('seashore' from '(?:sea|seash)');
SELECT substring('ab' from 'a?(?:ab)?'), substring('xyz123' from '(?:x|xyz)[0-9]*'), substring('No98765a' from 'o*([0-9]{1,3})');
SELECT substring('teapot' from 'a.o'), substring('teapot' from 'a(.)o'), substring('abc' from '(x)?b'), substring('abc' from 'x');
SELECT regexp_match('xyz123', '(x|xyz)([0-9]*)'), regexp_match('mnopqrs', '(?:m|mn|mno)(?:pqr|p)?');
SELECT regexp_match('ontheseashore', '(sea)(shore)'), regexp_match('abc', '(a)|(b)'), regexp_match('', 'x*');
SELECT regexp_match('abab', '(a|ab)(bab|b)?'), regexp_match('abc', 'b()'), substring('abab' from '(ab)*');
--! differs: if a match is ambiguous, PostgreSQL prefers the longest first group
SELECT regexp_match('xabcd', '(a|ab)(c|bcd)(d*)');
-- Non-greedy quantifiers.
SELECT substring('aaab' from 'a+?'), substring('aaab' from 'a*?b');
SELECT regexp_match('row 907, seat', '(?:(.*?)(\d+)(.*)){1,1}');
SELECT regexp_match('row 907, seat', '(.*?)(\d+)(.*)'), substring('No98765a' from 'o*?([0-9]{1,3})');
-- Character classes and case folding follow Unicode, with one-to-one case mappings.
SELECT 'É' ~* 'é', 'É' ILIKE 'é', 'E' ~* 'e', 'é' ~* '[É]', 'q' ~* '[A-P]', 'Q' ~* '[^a-p]', 'Q' ~* '[^A-Z]', 'a' ~* '[[:upper:]]';
SELECT 'ſ' ~* 's', 'ß' ~* 'SS', 'é' ~ '\w', 'é' ~ '[[:alpha:]]', 'Aé' ILIKE 'aé', 'aÉ' ILIKE 'Aé', 'a-b' ~* '[-B]-[B-]', 'A' ~* '\x61';
SELECT lower('ÀÉÎß'), upper('straße ᾳ ŉ'), initcap('élan VITAL ça-va x1Y'), lower('İI');
SELECT 'Δέλτα' ILIKE 'δΈλ%', 'Ö' ~* '[à-ü]', 'ñu' ~ '^\w+$', 'x é' ~ '\mé', 'é' ~ '[[:lower:]]', '٣' ~ '\d', regexp_replace('àb ç', '\W', '_', 'g');
-- Replacing.
SELECT regexp_replace('abcabc', 'a|ab|abc', '-', 'g'), regexp_replace('abc', 'b*', '-', 'g'), regexp_replace('abc', 'x*', '-', 'g');
SELECT regexp_replace('aaa', 'a*', '-', 'g'), regexp_replace('abc', '', '-', 'g'), regexp_replace('aaa', 'a|', '-', 'g'), regexp_replace('äöü', '', '-', 'g');
SELECT regexp_replace('abcb', 'b', '<\&\1\\>', 'g'), regexp_replace('foo.bar', '(o+)\.(b)', '[\1|\2|\\|\&|\x]'), regexp_replace('kettle', 't{1,1}', 'T');
SELECT regexp_replace('Every other Oak', 'e|o', '_', 'gi'), regexp_replace('abc', 'b', '$0');
-- Splitting.
SELECT regexp_split_to_array('abXbcXa', 'X|Xb'), regexp_split_to_array('abc', 'b*'), regexp_split_to_array('abc', '');
SELECT regexp_split_to_array('', 'x'), regexp_split_to_array('xax', 'x'), regexp_split_to_array('aXXb', 'X*'), regexp_split_to_array('one  by one', '\s*');
-- Options and escapes.
SELECT regexp_like('ABC', 'b', 'i'), regexp_match('aBc', '(?i)b'), 'a{b' ~ 'a{b', regexp_match('a{b', 'a\{b');
SELECT regexp_match(E'ab\ncd', 'b$', 'n'), regexp_match(E'ab\ncd', '(?n)b$'), E'ab\ncd' ~ 'b$', regexp_match(E'ab\ncd', '[^x]*', 'n'), regexp_match(E'ab\ncd', 'b.', 'n');
SELECT 'a.c' ~ '***=a.c', 'abc' ~ '***=a.c', 'ABC' ~* '***=abc', 'foo bar' ~ '\mbar\M', 'seashore' ~ '\ysea\y';
SELECT 'x' ~ '[]x]', 'x' ~ '[^]x]', ']' ~ '[]-a]', 'a' ~ '[[:digit:]a]', 'b' ~ '[a\-c]';
SELECT 'a' ~ '(';
SELECT 'a' ~ '[a';
SELECT 'a' ~ '*a';
SELECT regexp_replace('a', 'a', 'b', 'z');
-- SIMILAR TO.
SELECT 'abc' SIMILAR TO 'a%', 'abc' SIMILAR TO 'a', 'abc' SIMILAR TO '(a|x)b_', 'a.c' SIMILAR TO 'a.c', 'abc' SIMILAR TO 'a.c', 'a%' SIMILAR TO 'a\%', 'ab' SIMILAR TO 'a\%';
SELECT 'a%' SIMILAR TO 'a!%' ESCAPE '!', 'abc' NOT SIMILAR TO '[a-c]+', 'abd' SIMILAR TO '[^x]{3}', 'x' SIMILAR TO NULL;

-- Back references, lookaround, and mixed greedy and non-greedy quantifiers.
SELECT 'abcabc' ~ '^(abc)\1$', 'xyx' ~ '(.)y\1', 'foobar' ~ 'foo(?=bar)', 'foobaz' ~ 'foo(?!bar)', 'price: 42' ~ '(?<=: )\d+';
SELECT regexp_match('abc01234xyz', '(.*?)(\d+)(.*)'), regexp_match('abc01234xyz', '(?:(.*?)(\d+)(.*)){1,1}'), substring('XY1234Z', 'Y*?([0-9]{1,3})');
SELECT regexp_matches('foobarbequebaz', 'ba.', 'g'), regexp_replace('A PostgreSQL function', 'a|e|i|o|u', 'X', 1, 3, 'i'), regexp_count('ABCABCAXYaxy', 'A.', 1, 'i');
SELECT regexp_instr('ABCDEFGHI', '(b)(c)', 1, 1, 0, 'i', 2), regexp_substr('ABCDEFGHI', 'd.*?(e)', 1, 1, 'i', 1), 'a b' ~ '(?x) a \s b # blanks do not count';
SELECT 'x' ~ '(a';
SELECT 'x' ~ 'a\1';
-- The longest match also wins with word boundaries in non-ASCII text.
SELECT substring('éa éab' FROM '\y(?:é|éa)'), regexp_replace('été étés', '\m(é|ét|été)', '<\1>', 'g'), regexp_split_to_array('aé,b', '\y(?:a|aé)');
-- Assertions at the end of a match see the text that follows it.
SELECT regexp_match('ab', '(a)\Y'), regexp_match('foo bar', '(foo) \m'), regexp_match('é é', '(é) \y');
SELECT regexp_match('ab', '(a)\y|(a)'), regexp_match('ab', '(a)$|(a)'), regexp_match('a', '(a)$|(a)'), regexp_match(E'a\nb', '(a)$', 'n');
