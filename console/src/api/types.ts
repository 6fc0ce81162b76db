/** The API response fields that the console uses. See `/openapi.json` for the complete schemas. */

/** A number that keeps its source text; see `json.ts`. */
export interface RawNumber {
  readonly rawJSON: string;
}

export type Json = null | boolean | number | RawNumber | string | Json[] | { [name: string]: Json };
export type JsonObject = Record<string, Json>;

export interface Page<T> {
  items: T[];
  next?: string | null;
}

export interface Session {
  who: string;
  name: string;
  role: string | null;
  permissions: string[];
  /** Set if the token is restricted to one tenant. */
  tenant: string | null;
  version: string;
  until: string | null;
}

export interface HealthIssue {
  serious: boolean;
  what: string;
  advice: string;
  since?: string | null;
}

export interface UnhealthyCondition {
  reason: string;
  detail?: string;
  may_lead?: boolean;
}

export interface Node {
  id: number;
  zone: string;
  state: string;
  version: string;
  mqtt: string;
  http: string;
  peer: string;
  leads: number;
  replicas: number;
  ready: boolean;
  fault: string | null;
  unfit: UnhealthyCondition[];
}

export interface Shard {
  id: number;
  leader: number | null;
  term: number;
  voters: number[];
  learners: number[];
  target: number[];
  applied: number;
  lag: [node: number, entries: number][];
  fault: string | null;
}

export interface Move {
  shard: number | null;
  add: number[];
  remove: number[];
  state: string;
}

export interface Cluster {
  cluster_id: string;
  answered_by: number;
  replication: number;
  healthy: boolean;
  health_issues: HealthIssue[];
  nodes: Node[];
  shards: Shard[];
  catalog: Shard;
  moves: Move[];
  rebalance: { replicas_total: number; replicas_done: number; seconds_left: number | null } | null;
}

export interface NodeHistory {
  id: number;
  reachable: boolean;
  at: string[];
  connections: number[];
  messages_per_sec: number[];
  refused_per_sec: number[];
  commit_p99_ms: (number | null)[];
  cpu: number[];
  memory_bytes: number[];
}

export interface Device {
  id: string;
  status: 'enabled' | 'disabled';
  version: number;
  shard: number;
  etag: string;
  automatic: boolean;
  credentials: string;
  gateway: string | null;
  enrollment: string | null;
  created_at: string;
  updated_at: string;
  connection: {
    state: string;
    since?: string | null;
    node?: number | null;
    protocol?: string | null;
    via?: string | null;
    keep_alive_secs?: number | null;
  };
  telemetry: { first_seq: number; last_seq: number; last_at: string | null };
}

export type Section = 'tags' | 'desired' | 'reported';

export interface Twin {
  id: string;
  version: number;
  versions: Record<Section, number>;
  updated_at: Partial<Record<Section, string | null>>;
  tags: JsonObject;
  desired: JsonObject;
  reported: JsonObject;
}

export interface Telemetry {
  seq: number;
  stream: string;
  enqueued_at: string;
  device_time?: string | null;
  content_type?: string | null;
  body?: Json;
  body_base64?: string;
}

export interface SeriesPoint {
  at: string;
  count: number;
  avg: number;
  min: number;
  max: number;
}

export interface Series {
  device: string;
  value: string;
  points: SeriesPoint[];
  not_numbers: number;
}

export interface Message {
  id: string;
  message_id: string;
  state: string;
  enqueued_at: string;
  expires_at?: string | null;
  dead_at?: string | null;
  delivery_count: number;
  reason?: string | null;
  payload?: Json;
  payload_base64?: string | null;
}

export interface Alarm {
  id: string;
  rule: string;
  device: string;
  group?: string | null;
  severity: string;
  state: string;
  since: string;
  raised_at?: string | null;
  ended_at?: string | null;
  snoozed_until?: string | null;
  acknowledged_by?: string | null;
  shadow?: boolean;
  values: JsonObject;
  steps: { at: string; change: string; by: string; note: string }[];
}

export interface RouteStatus {
  name: string;
  feed: string;
  where: string | null;
  to: string;
  behind: number | null;
  sent: number;
  missed: number;
  refused: number;
  unevaluated: number;
  dead_letters: number | null;
  dead_letters_dropped: number | null;
  last_success_at: string | null;
  last_error: string | null;
}

export interface DeadLetter {
  id: string;
  device: string;
  rejected_at: string;
  reason: string;
  replaying: boolean;
  event?: unknown;
}

export interface DeadLetterPage {
  items: DeadLetter[];
  next: string | null;
  total: number;
  dropped: number;
}

export interface Rule {
  name: string;
  updated_at: string;
  by: string;
  severity?: string;
  about?: string;
  raise?: string;
  silent?: string;
  mode?: string;
  watch?: { open_alarms: number; late_messages: number; set_aside_on: number[]; unevaluated?: UnevaluatedReadings[] };
  [key: string]: unknown;
}

/** Readings that a rule could not evaluate for one reason, with an example. */
export interface UnevaluatedReadings {
  reason: string;
  count: number;
  device: string;
  detail: string;
}

export interface RuleTestResult {
  unevaluated?: UnevaluatedReadings[];
  alarms: number;
  devices: number;
  messages: number;
  cost_us: number;
  is_complete: boolean;
  never_seen: string[];
  from: string;
  to: string;
  items: { device: string; raised_at: string; ended_at: string | null; values: JsonObject }[];
}

export interface Job {
  id: string;
  name: string;
  state: string;
  why: string;
  by: string;
  created_at: string;
  ended_at: string | null;
  until: string;
  addressed: number;
  /** The counts leave out the devices of some shards. */
  partial: boolean;
  /** Listed ids that are not registered. */
  unknown: number;
  open: number;
  counts: Record<string, number>;
  reasons: Record<string, number>;
  where?: string | true;
  do: JsonObject;
  waves: { share: number; min: number; rate_per_min: number | null; opened_at: string | null }[];
}

export interface JobExecution {
  device: string;
  state: string;
  why: string;
  since: string;
  detail: string;
}

export interface Destination {
  name: string;
  kind: string;
  format: string | null;
  state: string;
  last_error: string | null;
}

export interface DestinationFailures {
  items: { tenant: string; destination: string; route: string | null; error: string }[];
  complete: boolean;
}

export interface DestinationTest {
  delivered: boolean;
  error: string | null;
}

export interface Delivery {
  id: string;
  device: string;
  rule: string;
  change: string;
  to: string;
  state: string;
  since: string;
  died_at?: string | null;
  reason?: string | null;
}

export interface AuditRecord {
  chain: string;
  seq: number;
  at: string;
  kind: string;
  who: string;
  name: string;
  from: string;
  node: number;
  what: string;
  object: string;
  before?: JsonObject | null;
  after?: JsonObject | null;
  count: number;
}

export interface Drill {
  at: string;
  passed: boolean;
  problems: string[];
}

export interface Backups {
  depot?: string | null;
  oldest?: string | null;
  restorable?: string | null;
  continuous_since?: string | null;
  problems?: { kind: string; message: string; advice: string }[];
  age_seconds?: number | null;
  interval_seconds: number;
  waiting_bytes: number;
  last_drill?: Drill | null;
  last_passed?: Drill | null;
  drill_overdue?: boolean;
  trouble?: { error: string; since: string } | null;
  bases?: { done: number; total: number; since: string } | null;
}

export interface ApiToken {
  id: string;
  name: string;
  tenant: string | null;
  role: string;
  state: string;
  created_at: string;
  created_by: string;
  expires_at: string;
  token?: string;
}

export interface Tenant {
  name: string;
  enabled: boolean;
  hosts: string[];
  id_scope: string | null;
  etag: string;
  quota: Record<string, number | null>;
  use: { devices: number; connections: number; messages_per_sec: number };
}

export interface Policy {
  name: string;
  rights: string[];
  created_at: string;
  primary_key?: string;
  secondary_key?: string;
  connection_string?: string | null;
}

export interface Enrollment {
  id: string;
  primary_key?: string;
  secondary_key?: string;
  authorities?: string[];
  enabled: boolean;
  quarantine: boolean;
  reprovision: string;
  desired: JsonObject;
  tags: JsonObject;
  etag: string;
}

export interface Leases {
  allowed: boolean;
  leases: { id: string; kind?: string; expires_in_ms?: number; hits?: number }[];
}

export interface ShippedDrill {
  name: string;
  title: string;
  teaches: string;
  anywhere: boolean;
}

export interface Drills {
  allowed: boolean;
  this_cluster: boolean;
  items: ShippedDrill[];
}

export interface DrillRun {
  id: number;
  drill: string;
  on: 'own' | 'this';
  brief: boolean;
  by: string;
  started_at: string;
  state: 'running' | 'stopping' | 'stopped' | 'ended';
  verdict: string | null;
  /** Returned for a single run, omitted in lists. */
  lines?: string[];
  result?: Report | null;
}

export interface DrillFault {
  id: string;
  kind: string;
  nodes: number[];
  from_us: number;
  outcome: string;
  why: string;
  measured: { recover_us: number | null } | null;
}

/** `result.json` of a drill, or `report.json` of a run. */
export interface Report {
  verdict: string;
  reasons: string[];
  title?: string;
  teaches?: string;
  rerun?: string;
  sent?: number;
  acknowledged?: number;
  rulings?: { invariant: string; sentence: string; holds: string; evidence: string }[];
  faults?: DrillFault[];
  run?: { name: string; description: string; devices: number };
  counts?: { sent: number; acked: number };
  latency_ms?: { p50: number; p99: number; max: number };
  audit?: { lost: { messages: number } } | null;
}

export interface LiveEvent {
  kind: string;
  device?: string;
  /** The device's version after the event. */
  version?: number;
  section?: Section;
  section_version?: number;
  time?: string;
  change?: string;
  cause?: string;
  protocol?: string;
  node?: number;
  seq?: number;
  body?: Json;
  [name: string]: unknown;
}
