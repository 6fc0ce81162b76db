/** API types: aliases of the schemas that `npm run generate` derives from the OpenAPI document, and the types that it lacks. */

import type { components } from '../../generated/openapi';

/** A number that keeps its source text; see `json.ts`. */
export interface RawNumber {
  readonly rawJSON: string;
}

export type Json = null | boolean | number | RawNumber | string | Json[] | { [name: string]: Json };
export type JsonObject = Record<string, Json>;

/** The generator types free-form values as `unknown`. In a parsed response they are `Json`. */
type WithJson<T> = unknown extends T ? Json : { [Name in keyof T]: WithJson<T[Name]> };
type Schemas = WithJson<components['schemas']>;

export type Alarm = Schemas['AlarmView'];
export type ApiToken = Schemas['ApiTokenView'];
export type PersonRevocation = Schemas['PersonRevocationView'];
export type ArchiveStatus = Schemas['ArchiveStatus'];
export type Artifact = Schemas['ArtifactView'];
export type ChartList = Schemas['ChartList'];
export type ChartOmission = Schemas['ChartOmission'];
export type ChartRequest = Partial<Schemas['ChartRequest']>;
export type ChartView = Schemas['ChartView'];
export type Configuration = Schemas['ConfigurationView'];
export type ConsumerGroup = Schemas['GroupView'];
export type Dashboard = Schemas['DashboardView'];
export type DashboardSpec = Schemas['DashboardSpec'];
export type DashboardPanel = Schemas['DashboardPanel'];
export type PanelForm = Schemas['PanelForm'];
export type DeviceFile = Schemas['DeviceFilePage'];
export type DeviceImport = Schemas['DeviceImportView'];
export type Forecast = Schemas['ForecastView'];
export type RunTimeline = Schemas['RunTimeline'];
export type AuditRecord = Schemas['RecordView'];
export type Backups = Schemas['BackupView'];
export type Cluster = Schemas['ClusterView'];
export type ClusterHistory = Schemas['HistoryView'];
export type AppliedConflicts = Schemas['AppliedConflicts'];
export type Conflicts = Schemas['ConflictList'];
export type Replication = Schemas['ReplicationView'];
export type Edge = Schemas['EdgeView'];
export type ClusterSecurity = Schemas['ClusterSecurityView'];
export type DependencyList = Schemas['DependencyList'];
export type DeviceCa = Schemas['DeviceCaView'];
export type IndividualEnrollments = Schemas['IndividualEnrollmentList'];
export type OidcStatus = Schemas['OidcStatusView'];
export type Edges = Schemas['EdgeList'];
export type Model = Schemas['ModelView'];
export type Models = Schemas['ModelList'];
export type ModelAssignment = Schemas['ModelAssignment'];
export type ModelAssignments = Schemas['StandingAssignmentList'];
export type ModelReport = Schemas['ModelReport'];
export type Decoders = Schemas['DecoderList'];
export type Profile = Schemas['ProfileView'];
export type Profiles = Schemas['ProfileList'];
export type ProfileTest = Schemas['ProfileTestView'];
export type DecoderTest = Schemas['DecoderTestView'];
export type Usage = Schemas['UsageView'];
export type ChattyReport = Schemas['ChattyReport'];
export type Slo = Schemas['SloView'];
export type Slos = Schemas['SloList'];
export type EdgeLog = Schemas['EdgeLogView'];
export type EdgeToken = Schemas['EdgeTokenView'];
export type EdgeRevocation = Schemas['EdgeRevocationView'];
export type EdgeTrust = Schemas['EdgeTrustView'];
export type EdgeConflicts = Schemas['EdgeConflictList'];
export type StandbyCheck = Schemas['StandbyCheckView'];
export type Stamps = Schemas['StampsView'];
export type DeadLetter = Schemas['RouteDeadLetter'];
export type DeadLetterPage = Schemas['RouteDeadLetterList'];
export type Deliveries = Schemas['DeliveryList'];
export type Delivery = Schemas['DeliveryView'];
export type Destination = Schemas['DestinationView'];
export type DestinationFailures = Schemas['DestinationFailureList'];
export type DestinationTest = Schemas['DestinationTestResult'];
export type Device = Schemas['Device'];
export type DeviceCredentials = Schemas['CredentialsBody'];
export type DrillRun = Schemas['Run'];
export type Drills = Schemas['DrillList'];
export type Enrollment = Schemas['Group'];
export type TestRun = Schemas['TestRunView'];
export type TestRunList = Schemas['TestRunList'];
export type Erasure = Schemas['ErasureView'];
export type ErasureList = Schemas['ErasureList'];
export type ErasureVerification = Schemas['ErasureVerification'];
export type Feed = Schemas['FeedView'];
export type Job = Schemas['JobView'];
export type JobDryRun = Schemas['Rehearsal'];
export type JobExecution = Schemas['ShareView'];
export type Leases = Schemas['LeasesView'];
export type Message = Schemas['MessageItem'];
export type MethodResponse = Schemas['MethodResponse'];
export type Node = Schemas['NodeView'];
export type NodeHistory = Schemas['NodeHistoryView'];
export type Policy = Schemas['PolicyView'];
export type ProblemBody = Schemas['Problem'];
export type DeviceTraceEvent = Schemas['DeviceTraceEvent'];
export type RejectedMessages = Schemas['RejectedMessageList'];
export type RestoreState = Schemas['RestoreView'];
export type RetentionPolicy = Schemas['RetentionPolicyView'];
export type RouteStatus = Schemas['RouteView'];
export type RuleTestResult = Schemas['TrialView'];
export type Setting = Schemas['SharedSettingView'];
export type SettingChange = Schemas['SettingChangeView'];
export type SettingList = Schemas['SettingList'];
export type SettingsHistory = Schemas['SettingsHistory'];
export type SettingsPatchResult = Schemas['SettingsPatchResult'];
export type Session = Schemas['SessionView'];
export type Shard = Schemas['ShardView'];
export type SqlResult = Schemas['SqlResult'];
export type Telemetry = Schemas['TelemetryItem'];
export type Tenant = Schemas['TenantView'];
export type Twin = Schemas['Twin'];
export type UnevaluatedReadings = Schemas['UnevaluatedView'];

export type Section = keyof Twin['versions'];

/** The members that all lists with a text cursor have in common. */
export interface Page<T> {
  items: T[];
  next?: string | null;
}

// The types below refine members that are free-form objects in the OpenAPI document.

/** The other members of a group are named after the `by` paths of the query. */
export type DeviceCount = Omit<Schemas['Count'], 'groups'> & { groups?: (JsonObject & { count: number })[] | null };
export type DrillRunDetail = Omit<Schemas['RunDetail'], 'result'> & { result?: Report | null };
export type FeedRecords = Omit<Schemas['FeedRecords'], 'items'> & { items: (Schemas['FeedRecord'] & { event: LiveEvent })[] };
export type Rule = Schemas['RuleView'] & { severity?: string; about?: string; raise?: string; silent?: string; mode?: string; per?: string; let?: Json };

interface DrillFault {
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

/** An event of the live stream or of a feed. */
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
