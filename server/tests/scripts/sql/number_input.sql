SELECT count(*) FROM generate_series(1, 3999, 7) n WHERE to_number(to_char(n, 'RN'), 'RN') <> n;
SELECT to_number(' mcmXciv ', 'rn'), to_number('Vol. XII', '"Vol."RN'), to_number('X I', 'FMRN');
SELECT to_number('IIII', 'RN');
SELECT to_number('IC', 'RN');
SELECT to_number('a', 'RN');
SELECT to_number('', 'RN');
SELECT to_number('X', 'SRN');
SELECT to_char(10, 'RNRN');
SELECT to_number('7.5-', '9.9999MI'), to_number('7.5-', '9.9999'), to_number('75-', '9999PL');

CREATE TYPE sized AS (code char(2), n int);
SELECT document, jsonb_populate_record_valid(NULL::sized, document)
  FROM unnest('{"{\"code\": \"ab\"}", "{\"code\": \"abc\"}", "{\"n\": []}", "[]"}'::jsonb[]) document;

-- Escapes in other input.
SELECT '\351'::text::"char", ('{nu\ll,null}'::text[])[1] IS NULL;

SELECT '-92233720368547758.08'::money / -1;
SELECT input, pg_input_is_valid(input, 'xid'), pg_input_is_valid(input, 'xid8')
  FROM unnest(ARRAY['', 'x', ' 7 ', '7x', '08', '0x1f', '-1', '4294967296', '-2147483649', '18446744073709551616']) input;
SELECT input, pg_input_is_valid(input, 'macaddr')
  FROM unnest(ARRAY['0a1b:2c3d:4e5f', '0a1b.2c3d.4e5f', '0a1b2c.3d4e5f', '0a1b2c:3d4e5f']) input;
