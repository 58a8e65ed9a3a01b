-- For each foreign key: its description, and a query that counts the rows without a parent.
SELECT format('foreign key %I of table %s', k.conname, k.conrelid::regclass),
       format('SELECT count(*) FROM %s %s c WHERE %s AND NOT EXISTS (SELECT FROM %s %s p WHERE %s %s)',
              CASE c.relkind WHEN 'r' THEN 'ONLY' END, k.conrelid::regclass,
              string_agg(format('c.%I IS NOT NULL', ca.attname), ' AND '),
              CASE p.relkind WHEN 'r' THEN 'ONLY' END, k.confrelid::regclass,
              string_agg(format('p.%I = c.%I', pa.attname, ca.attname), ' AND ') FILTER (WHERE NOT is_period),
              max(format('AND p.%1$I && c.%2$I HAVING range_agg(p.%1$I) @> c.%2$I', pa.attname, ca.attname))
                  FILTER (WHERE is_period))
FROM pg_constraint k
JOIN pg_class c ON c.oid = k.conrelid
JOIN pg_class p ON p.oid = k.confrelid
CROSS JOIN LATERAL generate_subscripts(k.conkey, 1) i
CROSS JOIN LATERAL (SELECT k.conperiod AND i = cardinality(k.conkey) AS is_period) part
JOIN pg_attribute ca ON ca.attrelid = k.conrelid AND ca.attnum = k.conkey[i]
JOIN pg_attribute pa ON pa.attrelid = k.confrelid AND pa.attnum = k.confkey[i]
WHERE k.contype = 'f' AND k.convalidated AND k.conparentid = 0 AND c.relpersistence <> 't'
GROUP BY k.conname, k.conrelid, k.confrelid, c.relkind, p.relkind
ORDER BY 1
