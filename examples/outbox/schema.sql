-- Jobs that wait for relay.py to push them. Needs PostgreSQL 13 or later.
CREATE TABLE outbox (
    id         bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    queue      text NOT NULL,
    -- dsync drops a job whose id it has seen recently. The row's id would not do, because a sequence
    -- repeats its values after a restore, and in every other database.
    job_id     text NOT NULL DEFAULT gen_random_uuid(),
    payload    bytea NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now(),
    -- Why the row was set aside. The relay skips the row until this is NULL again.
    refusal    text
);

CREATE INDEX outbox_pending ON outbox (queue, id) WHERE refusal IS NULL;
