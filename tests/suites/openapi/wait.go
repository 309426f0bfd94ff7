// Waits for a held lock with the client that openapi-generator has made. Usage: wait URL
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"

	dsync "github.com/GIT_USER_ID/GIT_REPO_ID"
)

func must[T any](answer T, _ *http.Response, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return answer
}

func main() {
	ctx := context.Background()
	configuration := dsync.NewConfiguration()
	configuration.Servers = dsync.ServerConfigurations{{URL: os.Args[1]}}
	locks := dsync.NewAPIClient(configuration).LockAPI

	held := must(locks.LockAcquire(ctx, "go").Owner("holder").Ttl("5m").Execute()).LockGrant
	waiting := must(locks.LockAcquire(ctx, "go").Owner("waiter").Wait("60s").Poll("1s").Execute())
	if waiting.LockGrant != nil || waiting.LockTicket == nil {
		log.Fatalf("a held lock was not answered with a ticket: %+v", waiting)
	}
	fmt.Println("ticket")

	must(locks.LockRelease(ctx, "go").Token(held.Token).Execute())
	granted := must(locks.LockTicket(ctx, waiting.LockTicket.Session).Wait("20s").Execute())
	if granted.LockGrant == nil || granted.LockGrant.Owner != "waiter" {
		log.Fatalf("the ticket was not granted: %+v", granted)
	}
	fmt.Println("grant")
}
