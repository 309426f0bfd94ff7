// Pushes a job under a lock, and runs it, which pushes a follow-up:
//
//	go run -C examples/go ./demo localhost:8001
//
// For a cluster with a secret, set DSYNC_TOKEN, and set CA_PEM to the output of `dsctl ca`.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"example.com/dsync"
)

func main() {
	config := dsync.Config{Nodes: os.Args[1:], Token: os.Getenv("DSYNC_TOKEN"), CA: []byte(os.Getenv("CA_PEM"))}
	client, err := dsync.New(config)
	if err != nil {
		log.Fatal(err)
	}

	ctx := context.Background()
	err = client.WithLock(ctx, "deploy", dsync.LockOptions{Wait: 20 * time.Second}, func(ctx context.Context, token uint64) error {
		fmt.Println("nobody else deploys now; fencing token", token)
		_, err := client.Push(ctx, "greetings", dsync.Job{Payload: []byte("hello"), Headers: map[string]string{"to": "ann"}})
		return err
	})
	if err != nil {
		log.Fatal(err)
	}

	err = client.Work(ctx, "greetings", dsync.WorkOptions{Drain: true}, func(ctx context.Context, job dsync.Job) error {
		fmt.Printf("%s %s\n", job.Payload, job.Headers["to"])
		_, err := client.Push(ctx, "greeted", dsync.Job{Payload: job.Payload})
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
}
