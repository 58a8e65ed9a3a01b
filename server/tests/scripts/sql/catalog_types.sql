-- Every type that the system catalogs name has a row in pg_type. Clients such as SQLsmith load
-- these catalogs and fail on a missing type.
SELECT prorettype FROM pg_proc
UNION SELECT provariadic FROM pg_proc
UNION SELECT unnest(proargtypes::oid[]) FROM pg_proc
UNION SELECT unnest(proallargtypes) FROM pg_proc
UNION SELECT unnest(ARRAY[oprleft, oprright, oprresult]) FROM pg_operator
UNION SELECT unnest(ARRAY[aggtranstype, aggmtranstype]) FROM pg_aggregate
UNION SELECT unnest(ARRAY[castsource, casttarget]) FROM pg_cast
UNION SELECT atttypid FROM pg_attribute
UNION SELECT unnest(ARRAY[typelem, typarray, typbasetype]) FROM pg_type
EXCEPT SELECT oid FROM pg_type
EXCEPT SELECT 0::oid;

-- These types occur only in signatures.
SELECT *, format_type(oid, NULL) FROM pg_type WHERE oid IN (32, 269, 325, 1263, 2281) ORDER BY oid;
SELECT oid FROM pg_type WHERE typname = 'internal';
SELECT typarray FROM pg_type WHERE typname = 'cstring';
