// Package dsync holds locks, pushes jobs and runs workers over the HTTP API of dsync.
// Copy this file into your project. It needs Go 1.22 and only the standard library.
package dsync

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	attemptTimeout = 2 * time.Second  // a frozen node accepts connections, but never responds
	pollWait       = time.Second      // short, so that a failed node is noticed in time
	waiterLease    = 10 * time.Second // how long a dead waiter can delay the others
	maxWait        = 24 * time.Hour   // the most that a node allows for one request
	defaultTTL     = 30 * time.Second
	pushLimit      = 108 * time.Second // a later retry of a push could duplicate a finished job
	maxIdle        = 256               // connections to each node that are kept for later requests

	// A cancelled call waits this long for its cleanup, because the program may be about to exit.
	cleanupGrace = 250 * time.Millisecond
	reportGrace  = 2 * time.Second // longer, because a job whose result is lost runs again
)

var (
	// ErrNotAcquired means that somebody else held the lock until the wait ended.
	ErrNotAcquired = errors.New("dsync: the lock was not acquired")
	// ErrDeadlock means that the wait could never end. Release the enclosing locks, and try again.
	ErrDeadlock = errors.New("dsync: deadlock")
	// ErrLost means that a lock or job was taken away, or could not be renewed in time.
	ErrLost = errors.New("dsync: the lease was lost")

	errTimeLimit = errors.New("dsync: the job exceeded its time limit")
)

// Error is a failed request.
type Error struct {
	Status    int // 0 if no node responded
	Code      string
	Detail    string
	Hint      string
	Outcome   string // whether the request took effect: "none", "done" or "unknown"
	Retryable bool
	Failed    int               // for a batch, the number of items that failed
	Items     []json.RawMessage // for a batch, the result of each item
}

func (e *Error) Error() string { return strings.TrimSuffix("dsync: "+e.Detail+"; "+e.Hint, "; ") }

// Is lets errors.Is recognize ErrNotAcquired, ErrDeadlock and ErrLost.
func (e *Error) Is(target error) bool {
	switch e.Code {
	case "conflict", "session_expired", "stale_receipt":
		return target == ErrLost
	case "deadlock":
		return target == ErrDeadlock || target == ErrNotAcquired
	}
	return target == ErrNotAcquired && e.Status == http.StatusLocked && e.Code != "invalid_response"
}

// JobsFailedError means that a drain has ended, but some of its jobs have not succeeded.
type JobsFailedError struct {
	Dead     int // jobs that became dead letters
	Retrying int // jobs that failed and await a retry
}

func (e *JobsFailedError) Error() string {
	return fmt.Sprintf("dsync: jobs have failed: %d moved to dead letters, %d will be retried", e.Dead, e.Retrying)
}

// Config describes a cluster. With a Token or a CA, the client uses TLS.
type Config struct {
	Nodes   []string      // host:port of every node, or of a load balancer
	Token   string        // from `dsctl token create`
	CA      []byte        // from `dsctl ca`; by default, the system's certificates
	Owner   string        // the name that others see; by default, host:pid
	Timeout time.Duration // for a request with all its retries; by default, 15 s
}

// Client is safe for concurrent use.
type Client struct {
	config  Config
	http    *http.Client
	current atomic.Int64 // the index of the node that is tried first
}

// New returns a client. It does not connect yet.
func New(config Config) (*Client, error) {
	if len(config.Nodes) == 0 {
		return nil, errors.New("dsync: Config.Nodes is empty")
	}
	nodes := make([]string, len(config.Nodes))
	for index, node := range config.Nodes {
		if nodes[index] = strings.TrimSpace(node); !isHostPort(nodes[index]) {
			return nil, fmt.Errorf("dsync: %q in Config.Nodes is not host:port", node)
		}
	}
	config.Nodes, config.Token = nodes, strings.TrimSpace(config.Token)
	host, _ := os.Hostname()
	config.Owner = cmp.Or(config.Owner, fmt.Sprintf("%s:%d", host, os.Getpid()))
	config.Timeout = cmp.Or(config.Timeout, 15*time.Second)
	transport := &http.Transport{TLSHandshakeTimeout: config.Timeout, MaxIdleConnsPerHost: maxIdle, IdleConnTimeout: time.Minute}
	if len(config.CA) > 0 {
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(config.CA) {
			return nil, errors.New("dsync: Config.CA is not the PEM text of a certificate")
		}
	}
	// A node never redirects, so a redirect would lead to some other server's page.
	refuse := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &Client{config: config, http: &http.Client{Transport: transport, CheckRedirect: refuse}}, nil
}

// LockOptions are the options of WithLock.
type LockOptions struct {
	TTL  time.Duration // how long the lock outlives a dead holder; by default, 30 s
	Wait time.Duration // how long to wait for another holder; math.MaxInt64 for no limit
}

// heldLock is a lock whose work is running. The context of that work lists it under heldBy.
type heldLock struct {
	name, id string
	ended    atomic.Bool
}

type heldBy struct{ client *Client }

// WithLock acquires a lock, renews it while work runs, and releases it. The work gets the fencing
// token, and must stop when its context ends. If the lock was lost, the error matches ErrLost.
//
// Pass the work's context to nested calls, so that a deadlock is reported as ErrDeadlock. Locks
// are not re-entrant.
func (c *Client) WithLock(ctx context.Context, name string, options LockOptions,
	work func(ctx context.Context, token uint64) error) error {
	enclosing, _ := ctx.Value(heldBy{c}).([]*heldLock)
	enclosing = slices.DeleteFunc(slices.Clone(enclosing), func(lock *heldLock) bool { return lock.ended.Load() })
	var chain string
	for _, lock := range enclosing {
		// With the id of this lock, the node would let the request re-enter it.
		if lock.name == name {
			detail := name + " is held by an enclosing call, and locks are not re-entrant"
			return &Error{Code: "deadlock", Detail: detail, Outcome: "none"}
		}
		chain += lock.id + ","
	}
	ttl, waitUntil := cmp.Or(options.TTL, defaultTTL), time.Now().Add(options.Wait)
	for ctx.Err() == nil {
		lock, wait := &heldLock{name: name, id: newID()}, max(0, time.Until(waitUntil))
		granted, err := detach(ctx, cleanupGrace, func() (grant, error) {
			return c.acquire(ctx, name, chain+lock.id, ttl, min(wait, maxWait))
		})
		if wait > maxWait && errors.Is(err, ErrNotAcquired) && !errors.Is(err, ErrDeadlock) {
			continue
		}
		if err == nil {
			var started bool
			started, err = c.hold(ctx, name, granted, ttl, func(ctx context.Context, token uint64) error {
				defer lock.ended.Store(true)
				return work(context.WithValue(ctx, heldBy{c}, append(enclosing, lock)), token)
			})
			if started {
				return err
			}
		}
		// A pause or an outage can end the place in line, or a grant that was not yet renewed.
		if !errors.Is(err, ErrLost) || time.Since(waitUntil) > c.config.Timeout {
			return err
		}
	}
	return ctx.Err()
}

type grant struct {
	token uint64
	since time.Time // when its lease began; zero if it has only the short lease of a waiter
}

func (c *Client) acquire(ctx context.Context, name, chain string, ttl, wait time.Duration) (grant, error) {
	var reply struct {
		Session string
		Token   uint64 `json:",string"`
	}
	waitUntil := time.Now().Add(wait)
	lease := ttl
	if ttl > defaultTTL {
		lease = waiterLease // a grant whose response is lost stays held for this long
	}
	params := Params{"owner": c.config.Owner, "ttl_ms": lease.Milliseconds(), "wait_ms": wait.Milliseconds(), "poll_ms": 0}
	// This request is not interrupted, because its response is needed to withdraw it.
	detached := context.WithoutCancel(ctx)
	since, err := c.do(detached, Request{Route: "lock/acquire", Name: name, Params: params, lockChain: chain}, &reply)
	if lease != ttl {
		since = time.Time{}
	}
	for err == nil && reply.Token == 0 {
		poll := Request{Route: "lock/ticket", Name: reply.Session, Wait: pollWait}
		poll.Params = Params{"wait_ms": pollWait.Milliseconds(), "confirm": true}
		poll.persistUntil = waitUntil.Add(pollWait + c.config.Timeout)
		since, err = time.Time{}, c.Do(ctx, poll, &reply)
	}
	if ctx.Err() != nil && reply.Session != "" {
		cancel := Request{Route: "lock/cancel", Name: reply.Session, persistUntil: time.Now().Add(waiterLease)}
		return grant{}, errors.Join(ctx.Err(), c.Do(detached, cancel, nil))
	}
	return grant{reply.Token, since}, err
}

func (c *Client) release(ctx context.Context, name string, token uint64) error {
	release := Request{Route: "lock/release", Name: name, Params: Params{"token": fmt.Sprint(token)}}
	_, err := detach(ctx, cleanupGrace, func() (any, error) {
		err := c.Do(context.WithoutCancel(ctx), release, nil)
		if err != nil && !errors.Is(err, ErrLost) {
			log.Printf("%v; the lock %s stays held until its lease ends", err, name)
		}
		return nil, err
	})
	return err
}

func (c *Client) hold(ctx context.Context, name string, granted grant, ttl time.Duration,
	work func(context.Context, uint64) error) (started bool, err error) {
	token := granted.token
	defer func() {
		if failure := c.release(ctx, name, token); errors.Is(failure, ErrLost) {
			err = errors.Join(err, failure)
		}
	}()
	renewal := Request{Route: "lock/renew", Name: name}
	renewal.Params = Params{"token": fmt.Sprint(token), "ttl_ms": ttl.Milliseconds()}
	return c.keep(ctx, renewal, ttl, granted.since, func(ctx context.Context) error { return work(ctx, token) })
}

// keep renews a lease while work runs, and cancels the work before the lease can end. The lease
// began at the time renewed, which is zero if that is unknown.
func (c *Client) keep(ctx context.Context, renewal Request, ttl time.Duration, renewed time.Time,
	work func(context.Context) error) (started bool, err error) {
	renewal.attemptTimeout = min(attemptTimeout, ttl/4)
	// A renewal starts the lease at a known time. One that is due must succeed before the work begins.
	if time.Since(renewed) >= ttl/3 {
		if renewed, err = c.do(ctx, renewal, nil); err != nil {
			return false, err
		}
	}
	workCtx, cancelWork := context.WithCancelCause(ctx)
	defer cancelWork(nil)
	// Renewals outlast ctx, because cancelled work needs its lease until it has returned.
	renewCtx, stopRenewing := context.WithCancel(context.WithoutCancel(ctx))
	defer stopRenewing()
	go func() {
		var err error
		for err == nil && sleep(renewCtx, time.Until(renewed.Add(ttl/3))) {
			renewal.persistUntil = renewed.Add(ttl - ttl/10) // the rest is the work's time to stop
			if renewed, err = c.do(renewCtx, renewal, nil); err != nil {
				cancelWork(fmt.Errorf("%w: %w", ErrLost, err))
			}
		}
	}()
	err = work(workCtx)
	if cause := context.Cause(workCtx); errors.Is(cause, ErrLost) && !errors.Is(err, cause) {
		err = errors.Join(cause, err)
	}
	return true, err
}

// Job is a job to push, or one that a handler receives.
type Job struct {
	ID      string // by default, a random one
	Payload []byte `json:"payload_base64"`
	Headers map[string]string
	Attempt int    // set on delivery, counted from 1
	Options Params // further parameters of a push, such as {"delay": "5m", "fence": token}
}

type insideJob struct{}

// Push adds a job and returns its id, even with an error. If the outcome is unknown, push again
// with that id. With a handler's context, the job is a follow-up, which a full cluster accepts.
func (c *Client) Push(ctx context.Context, queue string, job Job) (string, error) {
	id := cmp.Or(job.ID, newID())
	fields := Params{"id": id, "payload_base64": base64.StdEncoding.EncodeToString(job.Payload)}
	if job.Headers != nil {
		fields["headers"] = job.Headers
	}
	params := Params{"jobs": []Params{fields}}
	for key, value := range job.Options {
		if key == "fence" || key == "fence_name" || key == "durability" {
			params[key] = fmt.Sprint(value) // these apply to the whole request, and a token is a string
		} else if duration, ok := value.(time.Duration); ok { // JSON would have nanoseconds
			fields[strings.TrimSuffix(key, "_ms")+"_ms"] = duration.Milliseconds()
		} else {
			fields[key] = value
		}
	}
	ctx, cancel := context.WithTimeout(ctx, pushLimit)
	defer cancel()
	var reply struct{ Items []struct{ Note string } }
	err := c.Do(ctx, Request{Route: "queue/push-batch", Name: queue, Params: params}, &reply)
	if len(reply.Items) > 0 && reply.Items[0].Note != "" {
		log.Printf("dsync: the job %s will not run: %s", id, reply.Items[0].Note)
	}
	return id, err
}

// Handler runs a job. An error or a panic is a failed attempt, and nil acknowledges the job.
// Its context ends when the lease is lost, the job's time limit passes, or the worker is cancelled.
// A handler that then stops early must return an error, such as ctx.Err(), because nil still
// acknowledges the job, unless its lease was lost.
type Handler func(ctx context.Context, job Job) error

// WorkOptions are the options of Work.
type WorkOptions struct {
	Lease time.Duration   // how long a job outlives a dead worker; by default, the queue's lease
	Drain bool            // return when no job is ready, with a JobsFailedError if jobs have failed
	Stop  <-chan struct{} // close it to return after the running job
}

type delivery struct {
	Job
	Text    string `json:"payload"` // replaces payload_base64 if the payload is UTF-8
	Receipt string
	LeaseMS int64 `json:"lease_ms"`
}

// fate is what became of a job at the end of one delivery.
type fate int

const (
	done fate = iota
	returned
	retrying // it failed, or its outcome was not confirmed
	dead
)

// failedJobs tracks the jobs of a drain that have failed, and have not succeeded since.
type failedJobs struct {
	dead     int
	retrying map[string]bool
}

func (f *failedJobs) record(id string, end fate) {
	if end == dead {
		f.dead++
	}
	if end == retrying {
		f.retrying[id] = true
	} else if end != returned {
		delete(f.retrying, id)
	}
}

// Work runs the jobs of a queue one at a time, and waits out outages. Cancelling ctx interrupts
// the running job, which returns to the queue without losing an attempt.
func (c *Client) Work(ctx context.Context, queue string, options WorkOptions, handler Handler) error {
	failed := failedJobs{retrying: map[string]bool{}}
	pop := Request{Route: "queue/pop", Name: queue, Key: newID(), Wait: pollWait}
	pop.Params = Params{"owner": c.config.Owner, "wait_ms": pollWait.Milliseconds()}
	if options.Lease != 0 {
		pop.Params["lease_ms"] = options.Lease.Milliseconds()
	}
	stopped := func() bool { return isClosed(options.Stop) || ctx.Err() != nil }
	for !stopped() {
		// A pop is not interrupted, and keeps its key until it returns a job. Otherwise a job would
		// stay leased if an attempt that has timed out takes it later.
		jobs, err := detach(ctx, cleanupGrace, func() ([]delivery, error) {
			var reply struct{ Items []delivery }
			err := c.Do(context.WithoutCancel(ctx), pop, &reply)
			if len(reply.Items) > 0 && stopped() {
				c.process(ctx, queue, reply.Items[0], options.Lease, true, handler)
				return nil, nil
			}
			return reply.Items, err
		})
		if err != nil {
			var failure *Error
			if !errors.As(err, &failure) || !failure.Retryable {
				return err
			}
			log.Printf("%v; retrying", err)
			sleep(ctx, time.Second)
			continue
		}
		if len(jobs) > 0 {
			pop.Key = newID()
			if end := c.process(ctx, queue, jobs[0], options.Lease, stopped(), handler); options.Drain {
				failed.record(jobs[0].ID, end)
			}
		} else if options.Drain && !stopped() && c.isDrained(ctx, queue) {
			break
		}
	}
	if ctx.Err() == nil && failed.dead+len(failed.retrying) > 0 {
		return &JobsFailedError{Dead: failed.dead, Retrying: len(failed.retrying)}
	}
	return ctx.Err()
}

// isDrained asks for the counts, because a pop is also empty while a limit holds jobs back.
func (c *Client) isDrained(ctx context.Context, queue string) bool {
	var stats struct {
		Ready  int
		Paused any
	}
	var failure *Error
	err := c.Do(ctx, Request{Method: http.MethodGet, Route: "queue/stats", Name: queue}, &stats)
	if errors.As(err, &failure) {
		return failure.Code == "not_found"
	}
	return err == nil && (stats.Ready == 0 || stats.Paused != nil)
}

func (c *Client) process(ctx context.Context, queue string, job delivery, lease time.Duration,
	stopped bool, handler Handler) fate {
	job.Payload = append(job.Payload, job.Text...)
	// A repeated pop reports only the rest of the queue's lease, which may be too short to renew.
	lease = cmp.Or(lease, max(time.Duration(job.LeaseMS)*time.Millisecond, time.Second))
	end := returned
	report := Request{Route: "queue/release", Name: queue, Params: Params{"receipt": job.Receipt}}
	if !stopped {
		renewal := Request{Route: "queue/extend", Name: queue}
		renewal.Params = Params{"receipt": job.Receipt, "lease_ms": lease.Milliseconds()}
		limited := ctx
		if limit, _ := time.ParseDuration(job.Headers["dsync-timeout-ms"] + "ms"); limit > 0 {
			var cancel context.CancelFunc
			limited, cancel = context.WithTimeoutCause(ctx, limit, errTimeLimit)
			defer cancel()
		}
		started, failure := c.keep(limited, renewal, lease, time.Time{}, func(ctx context.Context) error {
			if err := run(context.WithValue(ctx, insideJob{}, true), handler, job.Job); err != nil {
				return errors.Join(context.Cause(ctx), err) // ctx.Err() does not say why the context ended
			}
			return nil
		})
		if failure == nil {
			report.Route, end = "queue/ack", done
		} else if started && ctx.Err() == nil || context.Cause(limited) == errTimeLimit {
			report.Route, report.Params["error"] = "queue/nack", fmt.Sprintf("%.4096v", failure)
			log.Printf("dsync: the job %s of %s has failed: %s", job.ID, queue, report.Params["error"])
			end = retrying
		}
	}
	report.persistUntil = time.Now().Add(max(lease, c.config.Timeout))
	isDead, err := detach(ctx, reportGrace, func() (bool, error) {
		var reply struct{ Items []struct{ Result string } }
		err := c.Do(context.WithoutCancel(ctx), report, &reply)
		return len(reply.Items) > 0 && reply.Items[0].Result == "dead", err
	})
	if err != nil {
		log.Printf("%v; the job %s may run again", err, job.ID)
		return retrying
	}
	if isDead {
		return dead
	}
	return end
}

// run uses a goroutine, so that runtime.Goexit ends only the handler.
func run(ctx context.Context, handler Handler, job Job) error {
	result := make(chan error)
	go func() {
		err := errors.New("the handler exited without returning")
		defer func() {
			if value := recover(); value != nil {
				err = fmt.Errorf("panic: %v", value)
			}
			result <- err
		}()
		err = handler(ctx, job)
	}()
	return <-result
}

// Params are the parameters of a request.
type Params map[string]any

// Request is a request to /v1/ROUTE/NAME, or to /v1/ROUTE if it has no name.
type Request struct {
	Method, Route, Name string        // the method is POST by default
	Params              Params        // sent as JSON
	Key                 string        // the idempotency key; by default, a random one
	Wait                time.Duration // how long the node may hold the request; set "wait_ms" in Params too

	lockChain      string // the ids of the enclosing locks, and then that of this request
	attemptTimeout time.Duration
	persistUntil   time.Time // replaces the timeout, and applies even if all nodes are down
}

// Do sends a request to one node after another, always with the same idempotency key.
// It decodes the response into reply, unless that is nil. It is only for routes that take their
// parameters as JSON, and not for those whose body is a payload or a value.
func (c *Client) Do(ctx context.Context, request Request, reply any) error {
	_, err := c.do(ctx, request, reply)
	return err
}

// do also returns when the last attempt was sent, which is when a renewed lease begins.
func (c *Client) do(ctx context.Context, request Request, reply any) (time.Time, error) {
	request.Key = cmp.Or(request.Key, newID())
	deadline := cmp.Or(request.persistUntil, time.Now().Add(request.Wait+c.config.Timeout))
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	nodes, uncertain, refusals := len(c.config.Nodes), false, 0
	for attempt, node := 0, int(c.current.Load()); ; attempt++ {
		// Each round allows more time, in case the nodes are slow rather than frozen.
		limit := cmp.Or(request.attemptTimeout, attemptTimeout) * time.Duration(1+attempt/max(nodes, 3))
		if nodes == 1 {
			limit /= 2 // a load balancer may pick the same frozen node several times
		}
		sent := time.Now()
		failure, refused := c.send(ctx, c.config.Nodes[node], request, request.Wait+limit, reply)
		if failure == nil {
			return sent, nil
		}
		if uncertain && failure.Outcome == "none" {
			failure.Outcome = "unknown"
		}
		uncertain = failure.Outcome == "unknown"
		if !failure.Retryable || failure.Code == "queue_full" || failure.Code == "memory_full" {
			return sent, failure
		}
		node = (node + 1) % nodes
		c.current.Store(int64(node))
		if !refused {
			refusals = 0
		} else if refusals++; refusals >= nodes && request.persistUntil.IsZero() {
			return sent, failure
		}
		if !sleep(ctx, 100*time.Millisecond) {
			return sent, fmt.Errorf("%w (%w)", failure, ctx.Err())
		}
	}
}

// send makes one attempt. It is refused if the connection fails before the attempt times out, or if
// some other server answers in place of the node.
func (c *Client) send(ctx context.Context, node string, request Request, limit time.Duration,
	reply any) (failure *Error, refused bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var connected atomic.Bool
	trace := httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
	httpRequest, err := c.encode(httptrace.WithClientTrace(ctx, &trace), node, request)
	if err != nil {
		return &Error{Code: "invalid_argument", Detail: err.Error(), Outcome: "none"}, false
	}
	failure = &Error{Code: "unavailable", Outcome: "unknown", Retryable: true}
	response, err := c.http.Do(httpRequest)
	if err != nil {
		failure.Detail = err.Error()
		if !connected.Load() {
			failure.Outcome = "none"
		}
		return failure, !connected.Load() && ctx.Err() == nil
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	failure.Status, failure.Detail = response.StatusCode, node+": "+response.Status
	if err != nil {
		failure.Detail = err.Error()
	} else if response.Header.Get("Dsync-Request-Id") == "" {
		failure.Detail += fmt.Sprintf(": the response lacks the header Dsync-Request-Id: %.200s", bytes.TrimSpace(body))
		if response.StatusCode == http.StatusBadRequest && response.TLS == nil {
			failure.Hint = "if the cluster has a secret, set Config.Token and Config.CA"
		}
		if response.StatusCode < 500 { // otherwise, a load balancer may pick a live node next time
			failure.Code, failure.Retryable = "invalid_response", response.StatusCode != http.StatusRequestEntityTooLarge
			return failure, true
		}
	} else if response.StatusCode >= 300 {
		failure.Retryable = response.StatusCode >= 500
		if json.Unmarshal(body, failure) != nil {
			failure.Detail += fmt.Sprintf(": %.200s", bytes.TrimSpace(body))
		}
	} else if reply == nil {
		return nil, false
	} else if err = json.Unmarshal(body, reply); err == nil {
		return nil, false
	} else {
		failure.Code, failure.Retryable = "invalid_response", false
		failure.Detail += ": cannot decode the response: " + err.Error()
	}
	return failure, false
}

func (c *Client) encode(ctx context.Context, node string, request Request) (*http.Request, error) {
	var body bytes.Buffer
	if request.Params != nil {
		if err := json.NewEncoder(&body).Encode(request.Params); err != nil {
			return nil, err
		}
	}
	address := strings.TrimSuffix("http://"+node+"/v1/"+request.Route+"/"+url.PathEscape(request.Name), "/")
	encoded, err := http.NewRequestWithContext(ctx, cmp.Or(request.Method, http.MethodPost), address, &body)
	if err != nil {
		return nil, err
	}
	if c.config.Token != "" || len(c.config.CA) > 0 {
		encoded.URL.Scheme = "https"
	}
	if encoded.Method != http.MethodGet {
		encoded.Header.Set("Idempotency-Key", request.Key)
	}
	if c.config.Token != "" {
		encoded.Header.Set("Authorization", "Bearer "+c.config.Token)
	}
	if request.lockChain != "" {
		encoded.Header.Set("Dsync-Lock-Chain", request.lockChain)
	}
	if ctx.Value(insideJob{}) != nil {
		encoded.Header.Set("Dsync-Follow-Up", "true")
	}
	return encoded, nil
}

func isHostPort(node string) bool {
	address, err := url.Parse("http://" + node)
	if err != nil || address.Host != node || address.Hostname() == "" {
		return false
	}
	_, err = strconv.ParseUint(address.Port(), 10, 16)
	return err == nil
}

func newID() string { return fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64()) }

// detach returns the result of task. Once ctx has ended, it waits only for the grace period, and
// then leaves the task to finish in the background.
func detach[T any](ctx context.Context, grace time.Duration, task func() (T, error)) (T, error) {
	var value, none T
	done := make(chan error, 1)
	go func() {
		var err error
		value, err = task()
		done <- err
	}()
	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return value, err
	case <-time.After(grace):
		return none, ctx.Err()
	}
}

// sleep returns false if the context ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}

func isClosed(channel <-chan struct{}) bool {
	select {
	case <-channel:
		return true
	default:
		return false
	}
}
