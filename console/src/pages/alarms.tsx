/** Alarms of the whole fleet: what is open, what is over, who did what. */

import { useState } from 'react';

import type { Asked } from '../api/ask';
import { ask, word } from '../api/ask';
import { SEVERITIES } from '../api/counts';
import { useAsk } from '../api/hooks';
import { usePages } from '../api/pages';
import type { Alarm, Delivery } from '../api/types';
import { short } from '../format';
import { replace, to, useWord } from '../route';
import { useMay } from '../session';
import type { Tone } from '../ui/basics';
import { Action, Ago, Badge, Choice, Empty, Facts, Field, FormDialog, Panel, Trouble, typed, View } from '../ui/basics';
import { emptyText, Table } from '../ui/table';
import { Where } from '../ui/where';
import { Destinations } from './destinations';

export const severityTone = (severity: string): Tone =>
  severity === 'critical' ? 'bad' : severity === 'warning' ? 'warn' : 'plain';

export const stateOfAlarm = ({ state, shadow }: Alarm) => (shadow ? `${state}, on trial` : state);

/** `rules/new` by itself is the form for a new rule. */
export const ruleLink = (name: string) => to(['rules', name], { existing: name === 'new' });

const needsAttention = ({ state, shadow }: Alarm) => !shadow && (state === 'active' || state === 'latched');

/** By severity; within one, unacknowledged alarms first, then the newest. */
export const byUrgency = (a: Alarm, b: Alarm) =>
  SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity) ||
  Number(needsAttention(b)) - Number(needsAttention(a)) ||
  Date.parse(b.since) - Date.parse(a.since);

const STATES = [
  ['', 'open'],
  ['pending', 'pending'],
  ['active', 'active'],
  ['acknowledged', 'acknowledged'],
  ['snoozed', 'snoozed'],
  ['latched', 'latched'],
  ['cleared', 'over'],
] as const;
const SEVERITY_CHOICES = [['', 'any'] as const, ...SEVERITIES.map((severity) => [severity, severity] as const)];
const PAGE = 200;
const SPAN = '-30d';

export function Alarms() {
  const [state, setState] = useWord('state');
  const [severity, setSeverity] = useWord('severity');
  const [where, setWhere] = useWord('where');
  const isOver = state === 'cleared';
  const asked: Asked = {
    path: '/api/v1/alarms',
    query: { state, severity, where, limit: PAGE, from: isOver ? SPAN : '' },
  };
  const command = [
    isOver ? `holdfast alarm history --from ${SPAN}` : 'holdfast alarm list',
    state && !isOver && `--state ${state}`,
    severity && `--severity ${severity}`,
    where && `--where ${word(where)}`,
  ];
  const alarms = usePages<Alarm>(asked, isOver ? undefined : 5_000);
  // Longer lists keep the API's order, so that rows do not move while further pages load.
  const isRanked = !isOver && !alarms.more && alarms.rows.length <= PAGE;
  return (
    <View
      title="Alarms"
      beside={<a href={to(['rules'])}>Rules</a>}
      asked={asked}
      command={command.filter(Boolean).join(' ')}
      problem={alarms.problem}
    >
      <Where key={where} value={where} set={setWhere} />
      <p className="bar">
        <Choice label="State" value={state} among={STATES} set={setState} />
        <Choice label="Severity" value={severity} among={SEVERITY_CHOICES} set={setSeverity} />
        <button type="button" onClick={alarms.again}>
          Refresh
        </button>
      </p>
      {alarms.more && <Empty>Ordered by device. Choose a severity to see all of its alarms first.</Empty>}
      <AlarmTable
        rows={isRanked ? alarms.rows.toSorted(byUrgency) : alarms.rows}
        more={alarms.more}
        empty={emptyText(alarms, isOver ? 'None in the last 30 days.' : state || severity || where ? 'No open alarm matches.' : 'No alarm is open.')}
      />
      <Deliveries />
      <Destinations />
    </View>
  );
}

interface AlarmTableProps {
  rows: Alarm[];
  more?: (() => void) | undefined;
  empty: string;
}

export const AlarmTable = ({ rows, more, empty }: AlarmTableProps) => (
  <Table
    label="Alarms"
    rows={rows}
    more={more}
    id={({ id, since }) => `${id} ${since}`}
    empty={empty}
    columns={[
      { title: 'Severity', cell: ({ severity }) => <Badge tone={severityTone(severity)}>{severity}</Badge> },
      { title: 'Rule', cell: ({ id, rule }) => <a href={to(['alarms', id])}>{rule}</a> },
      {
        title: 'Where',
        cell: ({ device, group }) => group ?? <a href={to(['devices', device])}>{device}</a>,
      },
      { title: 'State', cell: stateOfAlarm },
      { title: 'Since', cell: ({ since }) => <Ago at={since} /> },
      { title: 'Values', cell: ({ values }) => <code>{said(values)}</code> },
    ]}
  />
);

const said = (values: Alarm['values']) =>
  Object.entries(values)
    .map(([name, value]) => `${name} ${short(value)}`)
    .join(', ');

const DIALOGS = {
  acknowledge: { title: 'Acknowledge the alarm', button: 'Acknowledge' },
  snooze: { title: 'Snooze its notifications', button: 'Snooze' },
  clear: { title: 'Clear the alarm', button: 'Clear alarm' },
};

export function AlarmView({ id }: { id: string }) {
  const may = useMay();
  const [doing, setDoing] = useState<keyof typeof DIALOGS>();
  const path = `/api/v1/alarms/${encodeURIComponent(id)}`;
  const { body: alarm, problem, again } = useAsk<Alarm>({ path }, 3_000);
  const close = () => {
    setDoing(undefined);
    again();
  };
  const isOpen = alarm && alarm.state !== 'cleared';
  return (
    <View
      title={alarm ? `${alarm.rule} at ${alarm.group ?? alarm.device}` : id}
      beside={alarm && <Badge tone={isOpen ? severityTone(alarm.severity) : 'good'}>{stateOfAlarm(alarm)}</Badge>}
      asked={{ path }}
      command="holdfast alarm list"
      problem={problem}
    >
      {alarm && (
        <>
          <Facts
            facts={[
              ['Severity', alarm.severity],
              ['Rule', <a key="rule" href={ruleLink(alarm.rule)}>{alarm.rule}</a>],
              ['Where', alarm.group ?? <a key="device" href={to(['devices', alarm.device])}>{alarm.device}</a>],
              ['Since', <Ago key="since" at={alarm.since} />],
              ...Object.entries(alarm.values).map(([name, value]): [string, string] => [name, short(value)]),
              ...(alarm.snoozed_until ? [['Quiet', <Ago key="until" at={alarm.snoozed_until} />] as [string, React.ReactNode]] : []),
            ]}
          />
          {may('twins:write') && isOpen && (
            <p className="bar">
              <button type="button" className="main" onClick={() => setDoing('acknowledge')}>
                Acknowledge
              </button>
              <button type="button" onClick={() => setDoing('snooze')}>
                Snooze
              </button>
              <button type="button" onClick={() => setDoing('clear')}>
                Clear
              </button>
            </p>
          )}
          <Panel title="What happened">
            <ol className="timeline">
              {alarm.steps.toReversed().map((step) => (
                <li key={`${step.at} ${step.change}`}>
                  <Ago at={step.at} /> {step.change}
                  {step.by && ` by ${step.by}`}
                  {step.note && `: ${step.note}`}
                </li>
              ))}
            </ol>
          </Panel>
        </>
      )}
      {doing && (
        <FormDialog
          title={DIALOGS[doing].title}
          doing={DIALOGS[doing].button}
          close={close}
          work={async (data) => {
            const body = { note: typed(data, 'note'), ...(doing === 'snooze' && { until: typed(data, 'until') }) };
            await ask({ method: 'POST', path: `${path}/${doing}`, body });
            // Only open alarms have a page.
            if (doing === 'clear') replace(to(['alarms']));
          }}
        >
          {doing === 'clear' && (
            <p>
              The alarm {id} ends: its destinations get the all-clear, and the actions in <code>after</code> run. If the condition
              persists, the rule raises a new alarm.
            </p>
          )}
          {doing === 'snooze' && (
            <Field label="For how long" hint="30m, 2h, 1d">
              <input name="until" defaultValue="2h" required />
            </Field>
          )}
          <Field label="Note for the others">
            <input name="note" placeholder="on my way" />
          </Field>
        </FormDialog>
      )}
    </View>
  );
}

function Deliveries() {
  const may = useMay();
  const { body, problem, again } = useAsk<{ items: Delivery[] }>({ path: '/api/v1/deliveries', query: { limit: 200 } }, 10_000);
  if (!body || body.items.length === 0) return <Trouble problem={problem} />;
  const path = (delivery: Delivery) => `/api/v1/deliveries/${encodeURIComponent(delivery.id)}`;
  return (
    <Panel title="Notices that have not arrived">
      <Table
        label="Notices"
        rows={body.items}
        id={({ id }) => id}
        empty=""
        columns={[
          { title: 'To', cell: ({ to }) => to },
          { title: 'About', cell: ({ rule, device, change }) => `${rule} at ${device}: ${change}` },
          {
            title: 'State',
            cell: ({ state }) => <Badge tone={state === 'dead' ? 'bad' : 'busy'}>{state}</Badge>,
          },
          { title: 'Since', cell: ({ since }) => <Ago at={since} /> },
          { title: 'Why', cell: ({ reason }) => reason },
          {
            title: 'Actions',
            cell: (delivery) =>
              may('twins:write') &&
              delivery.state === 'dead' && (
                <>
                  <Action work={() => ask({ method: 'POST', path: `${path(delivery)}/replay` }).then(again)}>Send again</Action>{' '}
                  <Action
                    work={() => ask({ method: 'DELETE', path: path(delivery) }).then(again)}
                    sure={`The notification about ${delivery.rule} at ${delivery.device} is never sent to ${delivery.to}.`}
                  >
                    Drop
                  </Action>
                </>
              ),
          },
        ]}
      />
    </Panel>
  );
}
