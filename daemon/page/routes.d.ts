// The fields that the page reads of the node's answers; /v1/openapi.json describes all of them.

type Role = "monitor" | "reader" | "writer" | "admin";
type JobState = "ready" | "leased" | "delayed" | "dead";
type Page<T> = { items: T[]; more: boolean };
type Scan<T> = { items: T[]; next: number | null };

interface Routes {
  whoami: Caller;
  "lock/list": Page<LockSummary>;
  "lock/show": LockView;
  "lock/deadlocks": Page<LockWait>;
  "queue/overview": QueueOverview;
  "queue/history": { items: Step[] };
  "queue/workers": { items: QueueWorker[] };
  "queue/show": Queue;
  "queue/peek": Page<Job>;
  "queue/search": Scan<Job>;
  "queue/dlq-errors": Scan<ErrorGroup>;
  "queue/job-show": JobStatus;
  "queue/cron-list": Page<Schedule>;
  "cache/stats": {
    items: CacheStats[];
    usage: Record<"keys" | "bytes" | "bytes_max" | "data_bytes" | "cached_bytes" | "evicted", number> | null;
  };
  "cache/keys": Page<CacheKey>;
  "cache/inspect": CacheInspection;
  "cluster/status": { items: NodeStatus[]; processes?: NodeProcess[] };
  "cluster/usage": ClusterUsage;
  "raft/peers": { items: { node: string; state: string | null; lag: number | null }[] };
  "doctor/cluster/health": DoctorReport;
  events: { items: NodeEvent[] };
}

type Caller = { token: string | null; role: Role; prefixes: string[] | null };

type Obstacle = { reason: string; warning: boolean; summary: string; fix: string };

type Grant = { note: string | null; held_ms: number | null; expires_in_ms: number | null };
type LockSummary = Grant & { name: string; mode: string | null; owners: string[]; holders: number; waiters: number };
type LockHolder = Grant & { owner: string; mode: string; token: string; count: number };
type LockWait = { waiter: string; session: string; lock: string; holder: string };

interface LockWaiter {
  owner: string;
  session: string;
  mode: string;
  position: number;
  waiting_ms: number;
  upgrade: boolean;
  group: string[];
}

interface LockView {
  name: string;
  holders: LockHolder[];
  waiters: LockWaiter[];
  more_holders: number;
  more_waiters: number;
  delayed_until_ms: number | null;
  delay_reason: string | null;
  obstacles: Obstacle[];
}

type Counts = Record<JobState, number> & { queue: string; oldest_ms: number | null; paused: string | null };
type QueueTrend = Counts & { trend: number[]; memory?: { total_bytes: number } };
type QueueOverview = Record<JobState, number> & { age_ms: number | null; queues: number; items: QueueTrend[] };
type Span = Record<"ago_ms" | "length_ms", number>;
type Step = Span &
  Record<"pushed" | "done" | "failed" | "ready", number> &
  Record<"waited_ms" | "ran_ms", number | null>;
type ErrorGroup = { job_kind?: string; error: string; ids: string[] };
type Consumer = { name: string; seen_ms_ago: number; waiting: boolean } & Record<
  "running" | "oldest_lease_ms" | "done" | "failed",
  number | null
>;

type QueueWorker = Consumer & { queue: string };
type UsageClient = { name: string | null; address: string; protocol: string; token: string | null };

interface ClusterUsage {
  clients: (UsageClient & Record<"connections" | "subscriptions" | "requests" | "bytes", number>)[];
  producers: (UsageClient & { queue: string; jobs: number; bytes: number })[];
  prefixes: { prefix: string; keys: number; bytes: number }[];
  keys: { key: string; type: string; bytes: number }[];
  scripts: { sha: string; runs: number; total_ms: number }[];
  unreachable: string[];
}

interface Limits extends Record<"max_jobs" | "max_in_flight" | "rate_per_s", number> {
  overflow: string;
  max_per_group?: number;
  rate?: string | null;
  warn_after_ms?: number;
}

interface Queue extends Counts {
  owner: string | null;
  store: string;
  schedules?: number;
  limits: Limits;
  obstacles?: Obstacle[];
  consumers?: Consumer[];
  oldest_due_ms?: number | null;
  totals: Record<"pushed" | "acked" | "failed" | "died" | "redriven" | "refused", number>;
}

interface Job {
  id: string;
  state: JobState;
  priority: number;
  attempts: number;
  max_attempts: number;
  age_ms: number;
  due_ms?: number;
  expires_in_ms?: number;
  died_ms_ago?: number;
  leased_for_ms?: number;
  consumer: string | null;
  errors: string[];
  error_summary?: string;
  job_kind?: string;
  waits_for?: "time" | "group";
  receipt?: string;
  cause: string | null;
  headers: Record<string, string>;
  payload_bytes: number;
  truncated: boolean;
  payload?: string;
  payload_base64?: string;
}

interface JobStatus extends Partial<Omit<Job, "id" | "state">> {
  id: string;
  state: JobState | "done" | "cancelled";
  progress?: string | null;
  group?: string | null;
  waits_for_group?: boolean;
  cancelling?: boolean;
  obstacles?: Obstacle[];
  ttl_left_ms?: number | null;
  ended_ms_ago?: number | null;
  result?: string | null;
  result_base64?: string | null;
  result_error?: string | null;
}

interface Schedule {
  schedule: string;
  expression: string | null;
  tz: string | null;
  every_ms: number | null;
  paused: boolean;
  next: string[];
  problem: string | null;
  payload?: string;
}

type CacheFigure =
  | "hits"
  | "misses"
  | "stale"
  | "hit_percent"
  | "local"
  | "forwarded"
  | "local_percent"
  | "entries"
  | "bytes"
  | "bytes_max";

interface CacheKey {
  key: string;
  type: string;
  length: number | null;
  bytes: number;
  ttl_ms: number | null;
  tags: string[];
}

interface CacheElement {
  index?: number;
  field?: string;
  field_base64?: string;
  value?: string;
  value_base64?: string;
  score?: string;
  truncated: boolean;
}

interface CacheStats extends Record<CacheFigure, number | null> {
  node: string | null;
  address: string;
  reachable: boolean;
}

interface CacheLine {
  node: string;
  state: string | null;
  version: string | null;
  error: string | null;
}

interface CacheInspection {
  version: string | null;
  bytes: number | null;
  ttl_ms: number | null;
  tags: string[];
  lines: CacheLine[];
  type: string | null;
  length?: number;
  elements?: CacheElement[];
  next_cursor?: string;
}

interface NodeProcess {
  node: string;
  address: string;
  state: string;
  leads: string[];
  lag: number | null;
  memory_bytes: number | null;
  memory_budget_bytes: number | null;
  disk_free_bytes: number | null;
  version: string | null;
}

interface NodeStatus {
  node: string | null;
  role: "lock" | "queue" | "cache" | null;
  address: string;
  reachable: boolean;
  state: string;
  version: string | null;
  problems: string[];
}

type NodeEvent = {
  node: string;
  at_ms: number;
  seq: string;
  level: string;
  event: string;
  message: string;
  fields: Record<string, unknown>;
};
type DoctorResult = {
  id: string;
  status: string;
  node: string | null;
  summary: string;
  fix: string | null;
  queue?: string;
  lock?: string;
};

interface DoctorReport {
  verdict: string;
  root_cause: { id: string; summary: string; fix: string; evidence: string[]; effects: string[] } | null;
  checks: DoctorResult[];
}
