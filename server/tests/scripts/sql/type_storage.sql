-- The layout that the catalog reports, and binary forms.
SELECT typname, typlen, typalign, typelem FROM pg_type
  WHERE typcategory = 'G' OR typname IN ('aclitem', '_aclitem', '_box') ORDER BY oid;
SELECT tsvectorsend('oak:2A,5 elm'), tsquerysend('oak & !elm:*');
