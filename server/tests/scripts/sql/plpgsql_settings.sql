-- A value that would change how names are resolved is not ignored.
--! differs: only the directive in a function is supported
SET plpgsql.variable_conflict = use_variable;
SET plpgsql.variable_conflict = error;
