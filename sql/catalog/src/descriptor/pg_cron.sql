-- The objects of the pg_cron extension. See docs/design/extensions.md.

CREATE SCHEMA cron;
CREATE SEQUENCE cron.jobid_seq;
CREATE SEQUENCE cron.runid_seq;

CREATE TABLE cron.job (
    jobid bigint PRIMARY KEY DEFAULT nextval('cron.jobid_seq'),
    schedule text NOT NULL,
    command text NOT NULL,
    nodename text NOT NULL DEFAULT 'localhost',
    nodeport int NOT NULL DEFAULT coalesce(inet_server_port(), 0),
    database text NOT NULL DEFAULT current_database(),
    username text NOT NULL DEFAULT current_user,
    active boolean NOT NULL DEFAULT true,
    jobname text,
    CONSTRAINT jobname_username_uniq UNIQUE (jobname, username)
);

CREATE TABLE cron.job_run_details (
    jobid bigint,
    runid bigint PRIMARY KEY DEFAULT nextval('cron.runid_seq'),
    job_pid int,
    database text,
    username text,
    command text,
    status text,
    return_message text,
    start_time timestamptz,
    end_time timestamptz
);

-- One row for each job, which a dump omits. The scheduler reads the first three columns by position.
CREATE TABLE cron.job_timer (
    jobid bigint PRIMARY KEY,
    -- The role that had the job's username when the job was last written.
    owner regrole,
    -- Null if the job is inactive or its schedule never matches.
    next_run timestamptz,
    -- The time for which the last run was due, and its row in job_run_details.
    last_run timestamptz,
    last_runid bigint
);

SELECT pg_extension_config_dump(member, '')
FROM unnest('{cron.jobid_seq,cron.runid_seq,cron.job,cron.job_run_details}'::regclass[]) AS member;

ALTER TABLE cron.job ENABLE ROW LEVEL SECURITY;
ALTER TABLE cron.job_run_details ENABLE ROW LEVEL SECURITY;
ALTER TABLE cron.job_timer ENABLE ROW LEVEL SECURITY;
CREATE POLICY cron_job_policy ON cron.job USING (username = current_user);
CREATE POLICY cron_job_run_details_policy ON cron.job_run_details USING (username = current_user);

-- The functions that change jobs run with their caller's privileges, and this trigger decides what
-- a role may store. The policy does not suffice, because BYPASSRLS would then confer any identity.
-- It fires after the write, so that no other trigger can change the row.
CREATE FUNCTION cron.check_job() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NEW.nodename NOT IN ('', 'localhost', '127.0.0.1', '::1') AND NEW.nodename NOT LIKE '/%' THEN
        RAISE feature_not_supported USING MESSAGE = 'a job on another server is not supported';
    ELSIF (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN
        RETURN NULL;
    ELSIF NEW.username <> current_user OR OLD.username <> current_user THEN
        RAISE insufficient_privilege USING MESSAGE = 'must be superuser to change a job of another role';
    ELSIF NEW.database <> coalesce(OLD.database, current_database())
        AND NOT has_function_privilege('cron.schedule_in_database(text,text,text,text,text,boolean)', 'EXECUTE')
    THEN
        RAISE insufficient_privilege USING MESSAGE = 'permission denied for function schedule_in_database';
    ELSIF TG_OP = 'INSERT' THEN
        -- No job starts if the scheduler cannot read all timers in time.
        IF (SELECT count(*) FROM cron.job WHERE username = NEW.username) > 1000 THEN
            RAISE program_limit_exceeded USING MESSAGE = 'a role cannot schedule more than 1000 jobs';
        END IF;
    END IF;
    RETURN NULL;
END $$;

CREATE FUNCTION cron.set_timer() RETURNS trigger SECURITY DEFINER
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    due timestamptz;
BEGIN
    IF TG_RELID <> 'cron.job'::regclass::oid THEN
        RAISE insufficient_privilege USING MESSAGE = 'cron.set_timer is only for the table cron.job';
    ELSIF OLD.jobid IS DISTINCT FROM NEW.jobid THEN
        DELETE FROM cron.job_timer WHERE jobid = OLD.jobid;
    END IF;
    IF TG_OP <> 'DELETE' THEN
        due := cairn_cron_next_run(NEW.schedule, clock_timestamp());
        INSERT INTO cron.job_timer AS t (jobid, owner, next_run)
        VALUES (NEW.jobid, to_regrole(quote_ident(NEW.username)), CASE WHEN NEW.active THEN due END)
        ON CONFLICT (jobid) DO UPDATE SET owner = excluded.owner, next_run = CASE
            WHEN NOT NEW.active THEN NULL
            WHEN OLD.active AND OLD.schedule = NEW.schedule THEN t.next_run
            -- This node's clock may be behind that of the node which started the last run.
            WHEN due <= t.last_run THEN cairn_cron_next_run(NEW.schedule, t.last_run)
            ELSE due
        END;
    END IF;
    RETURN NULL;
END $$;

CREATE TRIGGER check_job AFTER INSERT OR UPDATE OR DELETE ON cron.job
    FOR EACH ROW EXECUTE FUNCTION cron.check_job();
CREATE TRIGGER set_timer AFTER INSERT OR UPDATE OR DELETE ON cron.job
    FOR EACH ROW EXECUTE FUNCTION cron.set_timer();
ALTER TABLE cron.job ENABLE ALWAYS TRIGGER check_job, ENABLE ALWAYS TRIGGER set_timer;

-- Fails unless a role can run a job in a database. Each run checks this again.
CREATE FUNCTION cron.check_login(username name, database text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT has_database_privilege(username, database, 'CONNECT') THEN
        RAISE insufficient_privilege USING
            MESSAGE = format('role "%s" does not have CONNECT privilege on database "%s"', username, database);
    ELSIF NOT (SELECT rolcanlogin FROM pg_roles WHERE rolname = username) THEN
        RAISE insufficient_privilege USING MESSAGE = format('role "%s" cannot log in', username);
    END IF;
END $$;

CREATE FUNCTION cron.put_job(text, text, text, text, text, boolean) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    id bigint;
BEGIN
    PERFORM cron.check_login($5::name, $4);
    INSERT INTO cron.job (jobname, schedule, command, database, username, active) VALUES ($1, $2, $3, $4, $5, $6)
    ON CONFLICT (jobname, username) DO UPDATE SET schedule = $2, command = $3, database = $4
    RETURNING jobid INTO id;
    RETURN id;
END $$;

CREATE FUNCTION cron.schedule(job_name text, schedule text, command text) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN cron.put_job(job_name, schedule, command, current_database()::text, current_user::text, true);
END $$;

CREATE FUNCTION cron.schedule(schedule text, command text) RETURNS bigint STRICT
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN cron.schedule(NULL, schedule, command);
END $$;

CREATE FUNCTION cron.schedule_in_database(
    job_name text, schedule text, command text, database text, username text = NULL, active boolean = true
) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN cron.put_job(job_name, schedule, command, database, coalesce(username, current_user::text), active);
END $$;

CREATE FUNCTION cron.alter_job(
    job_id bigint, schedule text = NULL, command text = NULL, database text = NULL, username text = NULL,
    active boolean = NULL
) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    changed cron.job;
BEGIN
    IF num_nonnulls($2, $3, $4, $5, $6) = 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'no updates specified';
    END IF;
    UPDATE cron.job j SET schedule = coalesce($2, j.schedule), command = coalesce($3, j.command),
        database = coalesce($4, j.database), username = coalesce($5, j.username), active = coalesce($6, j.active)
    WHERE j.jobid = job_id RETURNING j.* INTO changed;
    IF NOT FOUND THEN
        RAISE internal_error USING MESSAGE = format('could not find valid entry for job %s', job_id);
    ELSIF num_nonnulls($4, $5) > 0 THEN
        PERFORM cron.check_login(changed.username::name, changed.database);
    END IF;
END $$;

CREATE FUNCTION cron.unschedule(job_id bigint) RETURNS boolean STRICT
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM cron.job WHERE jobid = job_id;
    IF NOT FOUND THEN
        -- Migrations that may run twice catch this SQLSTATE.
        RAISE internal_error USING MESSAGE = format('could not find valid entry for job %s', job_id);
    END IF;
    RETURN true;
END $$;

CREATE FUNCTION cron.unschedule(job_name text) RETURNS boolean STRICT
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM cron.job WHERE jobname = job_name AND username = current_user;
    IF NOT FOUND THEN
        RAISE internal_error USING MESSAGE = format('could not find valid entry for job %L', job_name);
    END IF;
    RETURN true;
END $$;

-- Begins the run of a job that is due at a time, and returns it with the status "running". Only one
-- call can do so (invariant cron-at-most-once). A later call ends that run if its node has not, and
-- returns it with its final status. There is no row if the job has changed.
CREATE FUNCTION cron.start_run(job_id bigint, due timestamptz, role_id oid, pid int)
RETURNS SETOF cron.job_run_details
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    timer cron.job_timer;
    job cron.job;
    next_due timestamptz;
BEGIN
    SELECT * INTO timer FROM cron.job_timer WHERE jobid = job_id FOR UPDATE;
    IF (due IN (timer.next_run, timer.last_run) AND coalesce(timer.owner::oid, 0) = role_id) IS NOT TRUE THEN
        RETURN;
    END IF;
    UPDATE cron.job_run_details
    SET status = 'failed', return_message = 'the run was interrupted, and may or may not have committed'
    WHERE runid = timer.last_runid AND status = 'running';
    SELECT * INTO job FROM cron.job WHERE jobid = job_id AND active;
    IF due = timer.next_run THEN
        -- All missed times result in one run.
        next_due := cairn_cron_next_run(job.schedule, due);
        IF next_due <= clock_timestamp() THEN
            next_due := cairn_cron_next_run(job.schedule, clock_timestamp());
        END IF;
        -- TRUNCATE leaves timers without jobs.
        INSERT INTO cron.job_run_details (jobid, job_pid, database, username, command, status, start_time)
        SELECT job_id, pid, job.database, job.username, job.command, 'running', clock_timestamp() WHERE job.active
        RETURNING runid INTO timer.last_runid;
        UPDATE cron.job_timer SET next_run = next_due, last_run = due, last_runid = timer.last_runid
        WHERE jobid = job_id;
    END IF;
    -- A role that may update the history must not be able to pass off a row as a new run.
    RETURN QUERY SELECT * FROM cron.job_run_details
        WHERE runid = timer.last_runid AND (status = 'running') = (due IS NOT DISTINCT FROM timer.next_run);
END $$;

-- USAGE on the schema admits a role.
GRANT SELECT, DELETE ON cron.job, cron.job_run_details TO PUBLIC;
GRANT INSERT (jobname, schedule, command, database, username, active),
    UPDATE (jobname, schedule, command, database, username, active) ON cron.job TO PUBLIC;
GRANT USAGE, SELECT ON SEQUENCE cron.jobid_seq TO PUBLIC;
REVOKE ALL ON FUNCTION cron.schedule_in_database, cron.set_timer, cron.start_run FROM PUBLIC;
