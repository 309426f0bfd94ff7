// Tests of what the contract scenarios do not cover. NODES lists the nodes of a new `dsd dev`.
package main

import (
	"context"
	"errors"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/dsync"
)

var nodes = strings.Split(os.Getenv("NODES"), ",")

var errStoppedEarly = errors.New("stopped early")

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func expectError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("expected an error with %q, got %v", text, err)
	}
}

func connect(t *testing.T, nodes ...string) *dsync.Client {
	t.Helper()
	client, err := dsync.New(dsync.Config{Nodes: nodes})
	check(t, err)
	return client
}

func serve(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

type counts struct{ Ready, Delayed, Dead int }

func expectCounts(t *testing.T, expected counts) {
	t.Helper()
	var actual counts
	request := dsync.Request{Method: http.MethodGet, Route: "queue/stats", Name: t.Name()}
	check(t, connect(t, nodes...).Do(background, request, &actual))
	if actual != expected {
		t.Fatalf("expected %+v, got %+v", expected, actual)
	}
}

// interrupt runs a job with one attempt, whose handler returns result once its context has ended.
func interrupt(t *testing.T, ctx context.Context, node string, headers map[string]string, started func(), result error) {
	t.Helper()
	client, stop := connect(t, node), make(chan struct{})
	jobs := []dsync.Params{{"payload": "x", "max_attempts": 1, "headers": headers}}
	if headers == nil {
		delete(jobs[0], "headers")
	}
	push := dsync.Request{Route: "queue/push-batch", Name: t.Name(), Params: dsync.Params{"jobs": jobs}}
	check(t, client.Do(ctx, push, nil))
	options := dsync.WorkOptions{Lease: 3 * time.Second, Stop: stop}
	if headers != nil {
		options.Lease = time.Minute // so that no refused renewal ends the context
	}
	err := client.Work(ctx, t.Name(), options, func(ctx context.Context, _ dsync.Job) error {
		close(stop)
		started()
		select {
		case <-ctx.Done():
		case <-time.After(10 * time.Second):
			t.Error("the context did not end")
		}
		return result
	})
	if !errors.Is(err, context.Canceled) {
		check(t, err)
	}
}

func TestAPushThatADeadLetterHasBlockedIsReported(t *testing.T) {
	var logged strings.Builder
	log.SetOutput(&logged)
	defer log.SetOutput(os.Stderr)
	client := connect(t, nodes...)
	for _, options := range []dsync.Params{{"cause": "rejected"}, nil} {
		_, err := client.Push(context.Background(), "blocked", dsync.Job{ID: "a", Options: options})
		check(t, err)
	}
	if strings.Count(logged.String(), "the job a will not run: a dead letter has this id") != 1 {
		t.Fatalf("the log has %q", logged.String())
	}
}

func TestShutdownReturnsTheJob(t *testing.T) {
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	interrupt(t, ctx, nodes[0], nil, cancel, errStoppedEarly)
	expectCounts(t, counts{Ready: 1})
}

func TestJobFinishedAfterShutdownIsAcknowledged(t *testing.T) {
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	client := connect(t, nodes...)
	_, err := client.Push(ctx, t.Name(), dsync.Job{})
	check(t, err)
	expectError(t, client.Work(ctx, t.Name(), dsync.WorkOptions{}, func(ctx context.Context, _ dsync.Job) error {
		_, err := client.Push(ctx, t.Name()+"-next", dsync.Job{})
		cancel()
		return err
	}), "canceled")
	expectCounts(t, counts{})
}

func TestConcurrentCallsKeepTheirConnections(t *testing.T) {
	const calls = 8
	var arrived sync.WaitGroup
	var connections atomic.Int64
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: nodes[0]})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		arrived.Done()
		arrived.Wait()
		proxy.ServeHTTP(response, request)
	}))
	server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			connections.Add(1)
		}
	}
	server.Start()
	defer server.Close()
	client, results := connect(t, server.Listener.Addr().String()), make(chan error)
	// The wait keeps a slow attempt from being repeated on a new connection.
	request := dsync.Request{Method: http.MethodGet, Route: "node/info", Wait: time.Minute}
	for range 2 {
		arrived.Add(calls)
		for range calls {
			go func() { results <- client.Do(background, request, nil) }()
		}
		for range calls {
			check(t, <-results)
		}
	}
	if connections.Load() != calls {
		t.Fatalf("expected %d connections, got %d", calls, connections.Load())
	}
}

func TestNestingDeeperThanTheClusterTracks(t *testing.T) {
	client := connect(t, nodes...)
	var nest func(ctx context.Context, name string) error
	nest = func(ctx context.Context, name string) error {
		if len(name) > len(t.Name())+20 {
			return nil
		}
		return client.WithLock(ctx, name, dsync.LockOptions{}, func(ctx context.Context, _ uint64) error {
			return nest(ctx, name+"x")
		})
	}
	check(t, nest(background, t.Name()))
}

func TestLockIsNotReentered(t *testing.T) {
	client := connect(t, nodes...)
	var leftBehind context.Context
	take := func(ctx context.Context) error {
		return client.WithLock(ctx, t.Name(), dsync.LockOptions{}, func(context.Context, uint64) error { return nil })
	}
	check(t, client.WithLock(background, t.Name(), dsync.LockOptions{}, func(ctx context.Context, _ uint64) error {
		if err := take(ctx); !errors.Is(err, dsync.ErrDeadlock) || !errors.Is(err, dsync.ErrNotAcquired) {
			t.Errorf("expected a deadlock, got %v", err)
		}
		leftBehind = context.WithoutCancel(ctx)
		return nil
	}))
	check(t, take(leftBehind))
}

func TestLostLeaseFailsTheJob(t *testing.T) {
	var refuse atomic.Bool
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: nodes[0]})
	node := serve(t, func(response http.ResponseWriter, request *http.Request) {
		if refuse.Load() && strings.Contains(request.URL.Path, "/extend/") {
			response.WriteHeader(http.StatusForbidden)
		} else {
			proxy.ServeHTTP(response, request)
		}
	})
	interrupt(t, background, node, nil, func() { refuse.Store(true) }, nil)
	expectCounts(t, counts{Dead: 1})
}

func TestTimeLimitFailsTheJob(t *testing.T) {
	interrupt(t, background, nodes[0], map[string]string{"dsync-timeout-ms": "300"}, func() {}, errStoppedEarly)
	expectCounts(t, counts{Dead: 1})
}

func TestUnlimitedWaitAndShortTTL(t *testing.T) {
	client := connect(t, nodes...)
	holder := dsync.Request{Route: "lock/acquire", Name: t.Name(), Params: dsync.Params{"ttl": "1s"}}
	check(t, client.Do(background, holder, nil))
	options := dsync.LockOptions{Wait: 100 * 365 * 24 * time.Hour, TTL: 3 * time.Second}
	check(t, client.WithLock(background, t.Name(), options, func(ctx context.Context, _ uint64) error {
		var lock struct {
			Holders []struct {
				ExpiresIn int `json:"expires_in_ms"`
			}
		}
		err := client.Do(ctx, dsync.Request{Method: http.MethodGet, Route: "lock/show", Name: t.Name()}, &lock)
		if len(lock.Holders) != 1 || lock.Holders[0].ExpiresIn == 0 || lock.Holders[0].ExpiresIn > 3000 {
			t.Errorf("expected a lease of at most 3 s, got %+v", lock)
		}
		return err
	}))
}

func TestPushOptions(t *testing.T) {
	push := func(options dsync.Params) error {
		_, err := connect(t, nodes...).Push(background, t.Name(), dsync.Job{Options: options})
		return err
	}
	check(t, push(dsync.Params{"delay": time.Hour, "fence": uint64(1<<63 + 1), "fence_name": "a"}))
	expectError(t, push(dsync.Params{"fence": uint64(1 << 63), "fence_name": "a"}), "larger fencing token")
	expectError(t, push(dsync.Params{"dely": "1h"}), "valid fields are") // from the hint
	expectCounts(t, counts{Delayed: 1})
}

func TestConfiguration(t *testing.T) {
	for _, node := range []string{"", "127.0.0.1", ":1", "127.0.0.1:8o", "127.0.0.1:65536", "http://127.0.0.1:1"} {
		_, err := dsync.New(dsync.Config{Nodes: []string{nodes[0], node}})
		expectError(t, err, "host:port")
	}
	_, err := dsync.New(dsync.Config{Nodes: nodes, CA: []byte("dsync.pem")})
	expectError(t, err, "PEM")
	client, err := dsync.New(dsync.Config{Nodes: []string{" " + nodes[0] + "\n"}, Token: "\n"})
	check(t, err)
	check(t, client.Do(background, dsync.Request{Method: http.MethodGet, Route: "node/info"}, nil))
}

func TestResponsesThatAreNotJSON(t *testing.T) {
	var requests atomic.Int64
	client := connect(t, serve(t, func(response http.ResponseWriter, request *http.Request) {
		requests.Add(1)
		if request.URL.Path == "/v1/refused" {
			response.WriteHeader(http.StatusBadRequest)
		}
		_, _ = response.Write([]byte("requires HTTPS"))
	}))
	const detail = "the response lacks the header Dsync-Request-Id: requires HTTPS"
	err := client.Do(background, dsync.Request{Route: "refused"}, nil)
	expectError(t, err, detail+"; if the cluster has a secret, set Config.Token and Config.CA")
	err = client.Do(background, dsync.Request{Route: "accepted"}, &counts{})
	if err == nil || !strings.HasSuffix(err.Error(), detail) {
		t.Fatalf("expected an error without a hint, got %v", err)
	}
	if requests.Load() != 2 {
		t.Fatalf("expected no retries, got %d requests", requests.Load())
	}
}
