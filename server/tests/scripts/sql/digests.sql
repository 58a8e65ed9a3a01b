-- Hashes at the block, padding and key length boundaries of each algorithm.
CREATE EXTENSION pgcrypto;
SELECT a, md5(string_agg(digest(repeat('x', n), a), '' ORDER BY n)) AS digests, md5(string_agg(hmac('data', repeat('k', n), a), '' ORDER BY n)) AS hmacs FROM unnest(ARRAY['md5', 'sha1', 'sha224', 'sha256', 'sha384', 'sha512']) a, generate_series(0, 130) n GROUP BY a ORDER BY a;
SELECT n, crypt(repeat('x', n), '$2a$04$abcdefghijklmnopqrstuu'), crypt(repeat('é', n), '$2a$04$abcdefghijklmnopqrstuu'), crypt(repeat('x', n), '$1$salt') FROM unnest(ARRAY[0, 1, 71, 72, 73]) n ORDER BY n;
