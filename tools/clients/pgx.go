// pgx: CopyFrom, batches, binary arrays and timestamps, error codes, and query cancellation.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgconn"
	"github.com/jackc/pgx/v4"
	"github.com/jackc/pgx/v4/pgxpool"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func expect(truth bool, found ...any) {
	if !truth {
		panic(fmt.Sprint("not expected: ", found))
	}
}

func main() {
	ctx := context.Background()
	pool := must(pgxpool.Connect(ctx, "postgres://postgres@127.0.0.1:"+os.Args[1]+"/postgres"))
	defer pool.Close()
	must(pool.Exec(ctx, "CREATE TABLE sample (id int8 PRIMARY KEY, at timestamptz, tags text[], value float8)"))
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	rows := pgx.CopyFromSlice(5000, func(i int) ([]any, error) {
		return []any{int64(i), start.Add(time.Duration(i) * time.Minute), []string{"a", fmt.Sprint(i % 3)}, float64(i) / 2}, nil
	})
	columns := []string{"id", "at", "tags", "value"}
	copied := must(pool.CopyFrom(ctx, pgx.Identifier{"sample"}, columns, rows))
	expect(copied == 5000, copied)

	found := must(pool.Query(ctx, "SELECT id, at, tags, value FROM sample WHERE $1 = ANY (tags) ORDER BY id LIMIT 10", "2"))
	for i := int64(0); i < 10; i++ {
		var id int64
		var at time.Time
		var tags []string
		var value float64
		expect(found.Next())
		if err := found.Scan(&id, &at, &tags, &value); err != nil {
			panic(err)
		}
		expect(id == i*3+2 && at.Equal(start.Add(time.Duration(id)*time.Minute)) && len(tags) == 2, id, at, tags)
	}
	found.Close()

	batch := &pgx.Batch{}
	for i := 0; i < 100; i++ {
		batch.Queue("UPDATE sample SET value = value + $1 WHERE id = $2", 1.5, i)
	}
	batch.Queue("SELECT sum(value) FROM sample WHERE id < 100")
	results := pool.SendBatch(ctx, batch)
	for i := 0; i < 100; i++ {
		expect(must(results.Exec()).RowsAffected() == 1, i)
	}
	var sum float64
	if err := results.QueryRow().Scan(&sum); err != nil {
		panic(err)
	}
	expect(sum == 2625, sum)
	if err := results.Close(); err != nil {
		panic(err)
	}

	_, err := pool.Exec(ctx, "INSERT INTO sample (id) VALUES (1)")
	var refused *pgconn.PgError
	expect(errors.As(err, &refused) && refused.Code == "23505", err)
	deadline, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	_, err = pool.Exec(deadline, "SELECT pg_sleep(30)")
	expect(errors.Is(err, context.DeadlineExceeded), err)
}
