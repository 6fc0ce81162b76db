/** The rule list and editor. The editor previews a rule against stored telemetry. */

import { parse, stringify } from 'smol-toml';
import { useMemo, useState } from 'react';

import type { ApiRequest } from '../api/client';
import { encodeSegment, Problem, request, shellQuote } from '../api/client';
import { countDevices } from '../api/counts';
import { useAction, useDebounced, useQuery } from '../api/hooks';
import { isObject, parseDocument, parseOrText, rejectRounded } from '../api/json';
import type { Page, Rule, RuleTestResult, UnevaluatedReadings } from '../api/types';
import { dateTime, plural, short } from '../format';
import { replace, to, useQueryParam } from '../route';
import { usePermissions } from '../session';
import type { Confirmation } from '../ui/basics';
import { Action, Badge, ConfirmDialog, Empty, ErrorMessage, Field, Panel, RelativeTime, Select, View } from '../ui/basics';
import { ruleLink, severityTone } from './alarms/model';
import { Table } from '../ui/table';

const EXAMPLE = `about    = "A pump is too hot for ten minutes"
where    = "tags.kind = 'pump'"
raise    = "body.temperature > 80"
clear    = "body.temperature < 75"
hold     = "10m"
severity = "critical"
`;
const NEW = 'new';

export function Rules() {
  const apiRequest = { path: '/api/v1/rules' };
  const can = usePermissions();
  const { body, problem } = useQuery<Page<Rule>>(apiRequest, 10_000);
  return (
    <View
      title="Rules"
      tools={
        can('twins:write') && (
          <a className="button main" href={to(['rules', NEW])}>
            New rule
          </a>
        )
      }
      apiRequest={apiRequest}
      command="holdfast rule list"
      problem={problem}
    >
      {body && (
        <Table
          label="Rules"
          rows={body.items}
          id={({ name }) => name}
          empty="There are no rules."
          columns={[
            { title: 'Rule', cell: ({ name }) => <a href={ruleLink(name)}>{name}</a> },
            {
              title: 'Severity',
              cell: ({ default_severity, severity = default_severity ?? 'warning' }) => <Badge tone={severityTone(severity)}>{severity}</Badge>,
            },
            { title: 'Mode', cell: ({ mode = 'live' }) => mode },
            { title: 'Description', cell: ({ about, raise, silent }) => about ?? raise ?? `no messages for ${silent ?? ''}` },
            { title: 'Updated', cell: ({ updated_at }) => <RelativeTime at={updated_at} /> },
          ]}
        />
      )}
    </View>
  );
}

/** Fields added by the server, which are not part of the rule definition. */
const SERVER_FIELDS = new Set(['name', 'updated_at', 'by', 'watch', 'default_severity']);
/** The conventional key order. Other keys follow these. */
const KEY_ORDER = ['about', 'on', 'where', 'per', 'raise', 'clear', 'silent', 'hold', 'severity'];

function formatRule(rule: Rule): string {
  const rank = (name: string) => (KEY_ORDER.includes(name) ? KEY_ORDER.indexOf(name) : KEY_ORDER.length);
  const entries = Object.entries(rule).filter(([name, value]) => !SERVER_FIELDS.has(name) && value !== null);
  const ordered = Object.fromEntries(entries.sort(([a], [b]) => rank(a) - rank(b)));
  return fitsToml(ordered) ? stringify(ordered) : JSON.stringify(ordered, null, 2);
}

/** TOML has no null, which deletes a twin property, and no numbers of arbitrary length. */
function fitsToml(value: unknown): boolean {
  if (value === null || JSON.isRawJSON(value)) return false;
  return typeof value !== 'object' || Object.values(value).every(fitsToml);
}

/** Integers are parsed as `bigint`, so every `number` was written as a float. */
function exactNumber(_: string, value: unknown): unknown {
  if (typeof value === 'bigint') return JSON.rawJSON(String(value));
  if (typeof value !== 'number') return value;
  if (!Number.isFinite(value)) throw new Error(`${value} is not a valid number in a rule`);
  return Number.isSafeInteger(value) ? JSON.rawJSON(value.toFixed(1)) : value;
}

/** Strings and comments, which are skipped, and floats with a fraction, which are captured. */
const TOML_TOKENS = /"""[^]*?"""|'''[^]*?'''|"(?:\\.|[^"\\])*"|'[^']*'|#.*|(?<![\w.:])(\d[\d_]*\.\d[\d_]*(?:e[+-]?\d+)?)/gi;

/** The TOML parser rounds floats, so they are checked in the text. */
function rejectRoundedFloats(text: string): void {
  for (const [, float] of text.matchAll(TOML_TOKENS)) {
    if (float) rejectRounded(parseOrText(float.replaceAll('_', '')));
  }
}

/** Parses a rule definition in TOML or JSON. */
export function parseRule(text: string): { rule?: Record<string, unknown>; parseError?: string } {
  try {
    const json = text.trimStart().startsWith('{') ? text : JSON.stringify(parse(text, { integersAsBigInt: true }), exactNumber);
    return { rule: parseDocument(json) as Record<string, unknown> };
  } catch (error) {
    return { parseError: error instanceof Error ? error.message : String(error) };
  }
}

export function RuleView({ name }: { name: string }) {
  const [existing] = useQueryParam('existing');
  const isNew = name === NEW && !existing;
  const apiRequest = { path: `/api/v1/rules/${encodeURIComponent(name)}` };
  const stored = useQuery<Rule>(isNew ? null : apiRequest);
  if (!isNew && !stored.body) {
    return (
      <View title={name} apiRequest={apiRequest} problem={stored.problem}>
        {null}
      </View>
    );
  }
  return <Editor key={existing} name={isNew ? '' : name} rule={stored.body} etag={stored.etag} refresh={stored.refresh} />;
}

const TIME_RANGES = [
  ['-1h', 'last hour'],
  ['-24h', 'last 24 hours'],
  ['-7d', 'last 7 days'],
] as const;

/** Actions that only send notifications. Every other action changes devices. */
const NOTIFYING = ['email', 'webhook', 'mqtt', 'kafka'];

/** The confirmation for a live rule that acts on devices; `undefined` if it needs none. */
async function impact({ then, after, where, mode = 'live' }: Record<string, unknown>): Promise<string | undefined> {
  const acting = [then, after].flat().filter((action) => isObject(action) && !NOTIFYING.some((kind) => kind in action));
  if (mode !== 'live' || acting.length === 0) return undefined;
  // A condition on messages is not a device query; any device can match it.
  const devices = await countDevices(typeof where === 'string' ? where : undefined).catch(() => countDevices());
  return `This rule applies to up to ${plural(devices, 'device')}. Its alarms run these actions: ${JSON.stringify(acting)}`;
}

interface EditorProps {
  name: string;
  rule: Rule | undefined;
  etag: string | undefined;
  refresh: () => void;
}

function Editor({ name, rule, etag, refresh }: EditorProps) {
  const can = usePermissions();
  const [ruleName, setRuleName] = useState(name);
  const [text, setText] = useState(rule ? formatRule(rule) : EXAMPLE);
  const parsed = useMemo(() => parseRule(text), [text]);
  const debounced = useDebounced(text);
  const previewed = useMemo(() => parseRule(debounced).rule, [debounced]);
  // The version that the text is based on.
  const [base, setBase] = useState(etag);
  const [savedText, setSavedText] = useState<string>();
  const [confirmation, setConfirmation] = useState<Confirmation>();
  const path = `/api/v1/rules/${encodeSegment(ruleName)}`;
  const put: ApiRequest = { method: 'PUT', path, body: parsed.rule, headers: rule ? { 'If-Match': base ?? '*' } : { 'If-None-Match': '*' } };
  const apiRequest = rule ? { path } : put;
  const label = name ? 'Save' : 'Create rule';
  const conflict = name
    ? `Not saved: ${name} was changed or deleted after this page was loaded. Copy your text and reload the page.`
    : `A rule named ${ruleName} already exists. Choose another name, or edit that rule.`;
  const write = async () => {
    const saved = await request(put).catch((error: unknown) => {
      throw error instanceof Problem && error.status === 412 ? new Problem(412, error.kind, conflict) : error;
    });
    setBase(saved.etag);
    setSavedText(text);
    if (name) refresh();
    else replace(ruleLink(ruleName));
  };
  const save = useAction(async () => {
    rejectRounded(parsed.rule);
    rejectRoundedFloats(text);
    const warning = await impact(parsed.rule ?? {});
    if (warning) setConfirmation({ label, text: warning, action: write });
    else await write();
  });
  const removal = async () => {
    const { watch } = (await request<Rule>({ path })).body;
    return `Deleting ${name} clears its ${plural(watch?.open_alarms ?? 0, 'open alarm')}.`;
  };
  const remove = async () => {
    await request({ method: 'DELETE', path });
    replace(to(['rules']));
  };
  return (
    <View
      title={name || 'New rule'}
      apiRequest={apiRequest}
      command={rule ? `holdfast rule show ${shellQuote(name)}` : `holdfast rule put ${shellQuote(`${ruleName || 'NAME'}.toml`)}`}
    >
      {rule?.watch && <RuleStatus watch={rule.watch} name={name} />}
      <div className="columns wide">
        <form
          className="stack"
          onSubmit={(event) => {
            event.preventDefault();
            void save.run();
          }}
        >
          {!name && (
            <Field label="Name" hint="Letters, digits and -._">
              <input value={ruleName} onChange={(event) => setRuleName(event.target.value)} required pattern="[A-Za-z0-9._\-]+" />
            </Field>
          )}
          <Field label="Definition" hint="TOML or JSON. See docs/data/alarms.md for all keys.">
            <textarea rows={16} value={text} onChange={(event) => setText(event.target.value)} spellCheck={false} />
          </Field>
          {parsed.parseError && <p className="error">{parsed.parseError}</p>}
          <ErrorMessage problem={save.problem} />
          {savedText === text && <p role="status">Saved.</p>}
          {can('twins:write') && (
            <footer>
              {name && (
                <Action className="danger" action={remove} confirmText={removal}>
                  Delete
                </Action>
              )}
              <button className="main" disabled={save.isBusy || !parsed.rule}>
                {label}
              </button>
            </footer>
          )}
        </form>
        <RulePreview rule={previewed} name={name || 'trial'} />
      </div>
      {confirmation && <ConfirmDialog {...confirmation} close={() => setConfirmation(undefined)} />}
    </View>
  );
}

const NotEvaluated = ({ counts = [] }: { counts: UnevaluatedReadings[] | undefined }) =>
  counts.map(({ reason, count, device, detail }) => (
    <span key={reason}>
      <Badge tone="warn">{plural(count, 'reading')} not evaluated</Badge> {detail}
      {device && ` (${device})`}{' '}
    </span>
  ));

const RuleStatus = ({ watch, name }: { watch: NonNullable<Rule['watch']>; name: string }) => (
  <p className="bar">
    <a href={to(['alarms'])}>{plural(watch.open_alarms, 'open alarm')}</a>
    <NotEvaluated counts={watch.unevaluated} />
    {watch.set_aside_on.length > 0 && (
      <Badge tone="bad">
        {name} failed on node {watch.set_aside_on.join(', ')} and is no longer evaluated there
      </Badge>
    )}
  </p>
);

/** Previews the alarms that the rule would have raised, without sending notifications or running actions. */
function RulePreview({ rule, name }: { rule: Record<string, unknown> | undefined; name: string }) {
  const [from, setFrom] = useQueryParam('preview', '-1h');
  const path = `/api/v1/rules/${encodeURIComponent(name)}/test`;
  const apiRequest: ApiRequest | null = rule ? { method: 'POST', path, query: { from }, body: rule } : null;
  const { body: preview, problem, isLoading } = useQuery<RuleTestResult>(apiRequest);
  return (
    <Panel title="Preview on stored telemetry" headerActions={<Select label="Time range" value={from} options={TIME_RANGES} set={setFrom} />}>
      {isLoading && <Empty>Loading …</Empty>}
      <ErrorMessage problem={problem} />
      {preview && !problem && (
        <>
          <p role="status">
            <strong>{plural(preview.alarms, 'alarm')}</strong> on {plural(preview.devices, 'device')}, from{' '}
            {plural(preview.messages, 'message')}; {preview.cost_us.toFixed(1)} µs per message.
            {preview.alarms_per_day != null && ` That is ${preview.alarms_per_day.toFixed(1)} alarms per day.`}
            {!preview.is_complete && ' The result is partial: the range has more messages than a preview can read.'}
          </p>
          <NotEvaluated counts={preview.unevaluated} />
          {preview.warnings?.map((warning) => (
            <p key={warning}>
              <Badge tone="warn">Warning</Badge> {warning}
            </p>
          ))}
          {preview.never_seen.length > 0 && (
            <p>
              <Badge tone="warn">Not found in any message</Badge> {preview.never_seen.join(', ')}. Check the field names.
            </p>
          )}
          <Table
            label="Alarms in the preview"
            rows={preview.items}
            id={({ device, raised_at }) => `${device} ${raised_at}`}
            empty="The rule would not have raised any alarms."
            columns={[
              { title: 'Device', cell: ({ device }) => <a href={to(['devices', device])}>{device}</a> },
              { title: 'Raised', cell: ({ raised_at }) => dateTime(raised_at) },
              { title: 'Cleared', cell: ({ ended_at }) => (ended_at ? dateTime(ended_at) : 'still open') },
              { title: 'Values', cell: ({ values }) => <code>{short(values)}</code> },
            ]}
          />
        </>
      )}
    </Panel>
  );
}
