// The driver of the Go client. ../mod.rs describes what it reads and prints.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"example.com/dsync"
)

var (
	client     *dsync.Client
	steps      = make(chan string)
	background = context.Background()
)

func number(text string) int {
	value, err := strconv.Atoi(text)
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func seconds(text string) time.Duration { return time.Duration(number(text)) * time.Second }

// report prints the event for an error, or success if there is none.
func report(err error, success string) {
	var failure *dsync.Error
	switch {
	case err == nil:
		fmt.Println(success)
	case errors.Is(err, dsync.ErrDeadlock):
		fmt.Println("deadlock")
	case errors.Is(err, dsync.ErrNotAcquired):
		fmt.Println("refused")
	case errors.Is(err, dsync.ErrLost):
		fmt.Printf("lost %q\n", err)
	case errors.As(err, &failure):
		fmt.Printf("failed %s %q\n", failure.Outcome, err)
	default:
		log.Print(err)
	}
}

func hold(name string, options dsync.LockOptions) {
	ctx, stop := signal.NotifyContext(background, os.Interrupt)
	defer stop()
	err := client.WithLock(ctx, name, options, func(ctx context.Context, token uint64) error {
		fmt.Println("held", token)
		for {
			select {
			case <-ctx.Done():
				report(context.Cause(ctx), "")
				return ctx.Err()
			case step := <-steps:
				if step != "check" {
					return nil
				}
			}
		}
	})
	if errors.Is(err, context.Canceled) {
		fmt.Println("cancelled")
	} else {
		report(err, "released")
	}
	for step := range steps {
		var failure *dsync.Error
		if step == "copy" && errors.As(fmt.Errorf("wrapped: %w", err), &failure) {
			if copied := *failure; errors.Is(&copied, dsync.ErrNotAcquired) && copied.Error() == err.Error() {
				fmt.Println("copied")
			}
		}
	}
}

func nest(outer, inner string, tasks int) {
	options := dsync.LockOptions{Wait: 10 * time.Minute}
	enter := func(ctx context.Context, _ uint64) error {
		fmt.Println("entered")
		return awaitGate(ctx)
	}
	report(client.WithLock(background, outer, options, func(ctx context.Context, _ uint64) error {
		fmt.Println("held")
		<-steps
		var running sync.WaitGroup
		for range tasks {
			running.Add(1)
			go func() {
				defer running.Done()
				if err := client.WithLock(ctx, inner, options, enter); err != nil {
					report(err, "")
				}
			}()
		}
		running.Wait()
		return nil
	}), "released")
}

func awaitGate(ctx context.Context) error {
	for _, err := os.Stat("gate"); err != nil; _, err = os.Stat("gate") {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		time.Sleep(50 * time.Millisecond)
	}
	return nil
}

func push(queue string, job dsync.Job) {
	for again := true; again; _, again = <-steps {
		var err error
		job.ID, err = client.Push(background, queue, job)
		report(err, "pushed")
	}
}

func batch(queue string, count int) {
	jobs := make([]dsync.Params, count)
	for index := range jobs {
		jobs[index] = dsync.Params{"payload": "ok"}
	}
	var refusal *dsync.Error
	request := dsync.Request{Route: "queue/push-batch", Name: queue, Params: dsync.Params{"jobs": jobs}}
	err := client.Do(background, request, nil)
	if errors.As(err, &refusal) && 0 < refusal.Failed && refusal.Failed < len(refusal.Items) {
		report(nil, "partly")
	} else {
		report(err, "pushed")
	}
}

func reuse(kind, name string) {
	for _, which := range []string{"first", "second"} {
		request := dsync.Request{Route: "lock/acquire", Name: name + "-" + which, Key: "key-of-" + name}
		if kind == "job" {
			request.Route, request.Name, request.Params = "queue/push", name, dsync.Params{"which": which}
		}
		report(client.Do(background, request, nil), "done")
	}
}

func handle(ctx context.Context, job dsync.Job) error {
	fmt.Println("started")
	switch string(job.Payload) {
	case "gate":
		if err := awaitGate(ctx); err != nil {
			return err
		}
	case "fail":
		return errors.New(strings.Repeat("é☃", 100) + "\xff\xfe\x00\n+&%zz" + strings.Repeat("é☃", 2000))
	case "flaky":
		if os.Mkdir("flaky", 0o700) == nil {
			return errors.New("flaky")
		}
	case "crash":
		panic("crash")
	case "quit":
		runtime.Goexit()
	}
	fmt.Println("ended")
	return nil
}

func work(step, queue, lease string) {
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	stop, signals := make(chan struct{}), make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM)
	go func() {
		<-signals
		close(stop)
		if step == "hurry" {
			time.AfterFunc(time.Second, cancel)
		}
		<-signals
		cancel()
	}()
	options := dsync.WorkOptions{Drain: step == "drain", Stop: stop}
	if lease != "-" {
		options.Lease = seconds(lease)
	}
	var failed *dsync.JobsFailedError
	if err := client.Work(ctx, queue, options, handle); errors.As(err, &failed) {
		if failed.Dead > 0 {
			os.Exit(82)
		}
		os.Exit(75)
	} else if err != nil {
		log.Fatal(err)
	}
}

func main() {
	config := dsync.Config{Nodes: strings.Split(os.Getenv("NODES"), ","), Owner: os.Getenv("OWNER")}
	config.Token = os.Getenv("DSCTL_TOKEN")
	if timeout := os.Getenv("TIMEOUT"); timeout != "" {
		config.Timeout = seconds(timeout)
	}
	var err error
	if client, err = dsync.New(config); err != nil {
		log.Fatal(err)
	}
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			steps <- lines.Text()
		}
		close(steps)
	}()
	fmt.Println("ready")
	<-steps
	// The first argument is `drive`, as for the driver of Rust.
	switch step, name, more := os.Args[2], os.Args[3], os.Args[4:]; step {
	case "hold":
		hold(name, dsync.LockOptions{TTL: seconds(more[0]), Wait: seconds(more[1])})
	case "nest":
		nest(more[0], more[1], number(more[2]))
	case "push":
		job := dsync.Job{Payload: []byte(more[0])}
		if len(more) > 1 {
			job.ID = more[1]
		}
		push(name, job)
	case "batch":
		batch(name, number(more[0]))
	case "reuse":
		reuse(name, more[0])
	default:
		work(step, name, more[0])
	}
}
