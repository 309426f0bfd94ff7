// Loop runs one feature through the Go client, and prints operations per second.
// Usage: loop FEATURE SECONDS CLIENTS. ../clients.py sets the variables.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/dsync"
)

// The share of a turn in which the jobs are pushed. Working them off takes about the rest.
const pushShare = 0.35

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// repeat runs the operation at least once for each client, and returns how often it ran in all.
func repeat(clients int, seconds float64, operation func(at int) error) int64 {
	var group sync.WaitGroup
	var count atomic.Int64
	start := time.Now()
	for at := range clients {
		group.Add(1)
		go func() {
			defer group.Done()
			for more := true; more; more = time.Since(start).Seconds() < seconds {
				check(operation(at))
				count.Add(1)
			}
		}()
	}
	group.Wait()
	return count.Load()
}

func main() {
	feature, seconds, clients := os.Args[1], must(strconv.ParseFloat(os.Args[2], 64)), must(strconv.Atoi(os.Args[3]))
	key, queue, value := os.Getenv("BENCH_KEY"), os.Getenv("BENCH_QUEUE"), []byte(os.Getenv("BENCH_VALUE"))
	ctx := context.Background()
	client := must(dsync.New(dsync.Config{
		Nodes: strings.Split(os.Getenv("DSCTL_ENDPOINTS"), ","),
		Token: os.Getenv("DSCTL_TOKEN"),
		CA:    must(os.ReadFile(os.Getenv("BENCH_CA_FILE"))),
	}))
	lock := func(at int) error {
		return client.WithLock(ctx, key+strconv.Itoa(at), dsync.LockOptions{}, func(context.Context, uint64) error { return nil })
	}
	push := func(int) error {
		_, err := client.Push(ctx, queue, dsync.Job{Payload: value})
		return err
	}
	var handled atomic.Int64
	var count int64
	var end time.Time
	drain := func(int) error {
		return client.Work(ctx, queue, dsync.WorkOptions{Drain: true}, func(_ context.Context, job dsync.Job) error {
			// A drain ends with a wait for more jobs, which is not timed.
			if bytes.Equal(job.Payload, value) && handled.Add(1) == count {
				end = time.Now()
			}
			return nil
		})
	}

	repeat(clients, 0, lock) // opens the connections
	start := time.Now()
	if feature == "job" {
		count = repeat(clients, seconds*pushShare, push)
		repeat(clients, 0, drain)
		if handled.Load() != count {
			log.Fatalf("%d of %d jobs have run", handled.Load(), count)
		}
	} else {
		count = repeat(clients, seconds, map[string]func(int) error{"lock": lock, "push": push}[feature])
		end = time.Now()
	}
	fmt.Println(float64(count) / end.Sub(start).Seconds())
}
