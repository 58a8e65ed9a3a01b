-- Until the extension is created, its names are free.
CREATE FUNCTION encrypt(bytea, bytea, text) RETURNS text RETURN 'own';
SELECT encrypt('a', 'k', 'aes'), encrypt('a'::bytea, 'k'::bytea, 'aes'::text);
DROP FUNCTION public.encrypt(bytea, bytea, text);
-- The ciphertexts equal those of PostgreSQL, so each system decrypts those of the other.
CREATE EXTENSION pgcrypto;
SELECT name, k, md5(string_agg(encrypt(data, key, name) || encrypt_iv(data, key, iv, name), '' ORDER BY n)),
    bool_and(decrypt(encrypt(data, key, name), key, name) = data),
    bool_and(decrypt_iv(encrypt_iv(data, key, iv, name), key, iv, name) = data)
FROM unnest(ARRAY['aes', 'aes-ecb', 'aes-cfb', 'rijndael-cbc/pad:pkcs']) name, unnest(ARRAY[0, 16, 17, 25, 40]) k,
    generate_series(0, 34) n, substr(sha512('d'), 1, n) data, substr(sha512('k'), 1, k) key, substr(sha512('i'), 1, n) iv
GROUP BY 1, 2 ORDER BY 1, 2;
SELECT encrypt('0123456789abcdef', 'k', 'AES/pad:none'), encrypt(NULL, 'k', 'aes');
SELECT encrypt('abc', 'k', 'aes/pad:none');
SELECT decrypt(encrypt('abc', 'k', 'aes'), 'other', 'aes');
SELECT decrypt('', 'k', 'aes');
SELECT decrypt_iv('abc', 'k', 'i', 'aes');
SELECT encrypt('abc', 'k', 'aes-gcm');
SELECT encrypt('abc', 'k', 'aes/pad:x');
SELECT encrypt('abc', 'k', 'aes/x:y');
SELECT encrypt('abc', 'k', 'aes/x');
