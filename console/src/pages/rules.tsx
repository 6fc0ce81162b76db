/** What devices are watched for. A rule is tried on stored telemetry while it is written. */

import { parse, stringify } from 'smol-toml';
import { useMemo, useState } from 'react';

import type { Asked } from '../api/ask';
import { ask, part, Problem, word } from '../api/ask';
import { countDevices } from '../api/counts';
import { useAsk, useDo, useSettled } from '../api/hooks';
import { isObject, parseDocument, parseOrText, refuseRounded } from '../api/json';
import type { Page, Rule, Trial, Unevaluated } from '../api/types';
import { moment, plural, short } from '../format';
import { replace, to, useWord } from '../route';
import { useMay } from '../session';
import type { Confirmation } from '../ui/basics';
import { Action, Ago, Badge, Choice, ConfirmDialog, Empty, Field, Panel, Trouble, View } from '../ui/basics';
import { ruleLink, severityTone } from './alarms';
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
  const asked = { path: '/api/v1/rules' };
  const may = useMay();
  const { body, problem } = useAsk<Page<Rule>>(asked, 10_000);
  return (
    <View
      title="Rules"
      beside={
        may('twins:write') && (
          <a className="button" href={to(['rules', NEW])}>
            New rule
          </a>
        )
      }
      asked={asked}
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
              cell: ({ severity = 'warning' }) => <Badge tone={severityTone(severity)}>{severity}</Badge>,
            },
            { title: 'Mode', cell: ({ mode = 'live' }) => mode },
            { title: 'About', cell: ({ about, raise, silent }) => about ?? raise ?? `silent for ${silent ?? ''}` },
            { title: 'Changed', cell: ({ updated_at }) => <Ago at={updated_at} /> },
          ]}
        />
      )}
    </View>
  );
}

/** What the cluster tells of a rule, beside what the rule says. */
const TOLD = new Set(['name', 'updated_at', 'by', 'watch']);
/** As people write it; everything else follows. */
const FIRST = ['about', 'on', 'where', 'per', 'raise', 'clear', 'silent', 'hold', 'severity'];

function said(rule: Rule): string {
  const place = (name: string) => (FIRST.includes(name) ? FIRST.indexOf(name) : FIRST.length);
  const says = Object.entries(rule).filter(([name, value]) => !TOLD.has(name) && value !== null);
  const ordered = Object.fromEntries(says.sort(([a], [b]) => place(a) - place(b)));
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
function refuseRoundedFloats(text: string): void {
  for (const [, float] of text.matchAll(TOML_TOKENS)) {
    if (float) refuseRounded(parseOrText(float.replaceAll('_', '')));
  }
}

/** TOML as in files, or JSON as in programs. */
export function read(text: string): { rule?: Record<string, unknown>; mistake?: string } {
  try {
    const json = text.trimStart().startsWith('{') ? text : JSON.stringify(parse(text, { integersAsBigInt: true }), exactNumber);
    return { rule: parseDocument(json) as Record<string, unknown> };
  } catch (error) {
    return { mistake: error instanceof Error ? error.message : String(error) };
  }
}

export function RuleView({ name }: { name: string }) {
  const [existing] = useWord('existing');
  const isNew = name === NEW && !existing;
  const asked = { path: `/api/v1/rules/${encodeURIComponent(name)}` };
  const known = useAsk<Rule>(isNew ? null : asked);
  if (!isNew && !known.body) {
    return (
      <View title={name} asked={asked} problem={known.problem}>
        {null}
      </View>
    );
  }
  return <Editor key={existing} name={isNew ? '' : name} rule={known.body} etag={known.etag} again={known.again} />;
}

const SPANS = [
  ['-1h', 'the last hour'],
  ['-24h', 'the last day'],
  ['-7d', 'the last week'],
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
  again: () => void;
}

function Editor({ name, rule, etag, again }: EditorProps) {
  const may = useMay();
  const [called, setCalled] = useState(name);
  const [text, setText] = useState(rule ? said(rule) : EXAMPLE);
  const given = useMemo(() => read(text), [text]);
  const settled = useSettled(text);
  const tried = useMemo(() => read(settled).rule, [settled]);
  // The version that the text is based on.
  const [base, setBase] = useState(etag);
  const [savedText, setSavedText] = useState<string>();
  const [confirmation, setConfirmation] = useState<Confirmation>();
  const path = `/api/v1/rules/${part(called)}`;
  const put: Asked = { method: 'PUT', path, body: given.rule, headers: rule ? { 'If-Match': base ?? '*' } : { 'If-None-Match': '*' } };
  const asked = rule ? { path } : put;
  const label = name ? 'Save' : 'Create rule';
  const conflict = name
    ? `Not saved: ${name} was changed or deleted after this page was loaded. Copy your text and reload the page.`
    : `A rule named ${called} already exists. Choose another name, or edit that rule.`;
  const write = async () => {
    const saved = await ask(put).catch((error: unknown) => {
      throw error instanceof Problem && error.status === 412 ? new Problem(412, error.kind, conflict) : error;
    });
    setBase(saved.etag);
    setSavedText(text);
    if (name) again();
    else replace(ruleLink(called));
  };
  const save = useDo(async () => {
    refuseRounded(given.rule);
    refuseRoundedFloats(text);
    const warning = await impact(given.rule ?? {});
    if (warning) setConfirmation({ label, text: warning, work: write });
    else await write();
  });
  const removal = async () => {
    const { watch } = (await ask<Rule>({ path })).body;
    return `Deleting ${name} ends its ${plural(watch?.open_alarms ?? 0, 'open alarm')}.`;
  };
  const remove = async () => {
    await ask({ method: 'DELETE', path });
    replace(to(['rules']));
  };
  return (
    <View
      title={name || 'New rule'}
      asked={asked}
      command={rule ? `holdfast rule show ${word(name)}` : `holdfast rule put ${word(`${called || 'NAME'}.toml`)}`}
    >
      {rule?.watch && <Watch watch={rule.watch} name={name} />}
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
              <input value={called} onChange={(event) => setCalled(event.target.value)} required pattern="[A-Za-z0-9._\-]+" />
            </Field>
          )}
          <Field label="The rule" hint="TOML, or JSON. docs/alarms.md explains every key.">
            <textarea rows={16} value={text} onChange={(event) => setText(event.target.value)} spellCheck={false} />
          </Field>
          {given.mistake && <p className="trouble">{given.mistake}</p>}
          <Trouble problem={save.problem} />
          {savedText === text && <p role="status">Saved.</p>}
          {may('twins:write') && (
            <footer>
              {name && (
                <Action className="danger" work={remove} sure={removal}>
                  Delete
                </Action>
              )}
              <button className="main" disabled={save.isBusy || !given.rule}>
                {label}
              </button>
            </footer>
          )}
        </form>
        <Try rule={tried} name={name || 'trial'} />
      </div>
      {confirmation && <ConfirmDialog {...confirmation} close={() => setConfirmation(undefined)} />}
    </View>
  );
}

const NotEvaluated = ({ counts = [] }: { counts: Unevaluated[] | undefined }) =>
  counts.map(({ reason, count, device, detail }) => (
    <span key={reason}>
      <Badge tone="warn">{plural(count, 'reading')} not evaluated</Badge> {detail}
      {device && ` (${device})`}{' '}
    </span>
  ));

const Watch = ({ watch, name }: { watch: NonNullable<Rule['watch']>; name: string }) => (
  <p className="bar">
    <a href={to(['alarms'])}>{plural(watch.open_alarms, 'open alarm')}</a>
    <NotEvaluated counts={watch.unevaluated} />
    {watch.set_aside_on.length > 0 && (
      <Badge tone="bad">
        {name} has failed on node {watch.set_aside_on.join(', ')}, and nobody goes by it there
      </Badge>
    )}
  </p>
);

/** Which alarms it would have raised. Nobody is told, nothing is done. */
function Try({ rule, name }: { rule: Record<string, unknown> | undefined; name: string }) {
  const [from, setFrom] = useWord('from', '-1h');
  const path = `/api/v1/rules/${encodeURIComponent(name)}/test`;
  const asked: Asked | null = rule ? { method: 'POST', path, query: { from }, body: rule } : null;
  const { body: trial, problem, isLoading } = useAsk<Trial>(asked);
  return (
    <Panel title="What it would have found" beside={<Choice label="In" value={from} among={SPANS} set={setFrom} />}>
      {isLoading && <Empty>Loading …</Empty>}
      <Trouble problem={problem} />
      {trial && !problem && (
        <>
          <p role="status">
            <strong>{plural(trial.alarms, 'alarm')}</strong> at {plural(trial.devices, 'device')}, in{' '}
            {plural(trial.messages, 'message')}; {trial.cost_us.toFixed(1)} µs each.
            {!trial.is_complete && ' There are more messages than one trial reads.'}
          </p>
          <NotEvaluated counts={trial.unevaluated} />
          {trial.never_seen.length > 0 && (
            <p>
              <Badge tone="warn">No message had</Badge> {trial.never_seen.join(', ')}: perhaps a name is misspelt.
            </p>
          )}
          <Table
            label="Alarms that it would have raised"
            rows={trial.items}
            id={({ device, raised_at }) => `${device} ${raised_at}`}
            empty="It would have raised none."
            columns={[
              { title: 'Device', cell: ({ device }) => <a href={to(['devices', device])}>{device}</a> },
              { title: 'From', cell: ({ raised_at }) => moment(raised_at) },
              { title: 'To', cell: ({ ended_at }) => (ended_at ? moment(ended_at) : 'still open') },
              { title: 'Values', cell: ({ values }) => <code>{short(values)}</code> },
            ]}
          />
        </>
      )}
    </Panel>
  );
}
