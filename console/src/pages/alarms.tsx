/** The alarm list, alarm details and undelivered notifications. */

import { useState } from 'react';

import type { ApiRequest } from '../api/client';
import { request, shellQuote } from '../api/client';
import { SEVERITIES } from '../api/counts';
import { useQuery } from '../api/hooks';
import { usePages } from '../api/pages';
import type { Alarm, Deliveries, Delivery } from '../api/types';
import { short } from '../format';
import { replace, to, useQueryParam } from '../route';
import { usePermissions } from '../session';
import type { Tone } from '../ui/basics';
import { Action, Badge, Empty, ErrorMessage, Field, FormDialog, formValue, Panel, PropertyList, RelativeTime, Select, View } from '../ui/basics';
import { emptyText, Table } from '../ui/table';
import { DeviceFilter } from '../ui/device-filter';
import { Destinations } from './destinations';

export const severityTone = (severity: string): Tone =>
  severity === 'critical' ? 'bad' : severity === 'warning' ? 'warn' : 'plain';

export const alarmState = ({ state, shadow }: Alarm) => (shadow ? `${state}, shadow mode` : state);

/** `rules/new` by itself is the form for a new rule. */
export const ruleLink = (name: string) => (name.startsWith('slo@') ? to(['slos']) : to(['rules', name], { existing: name === 'new' }));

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
  ['cleared', 'cleared'],
] as const;
const SEVERITY_CHOICES = [['', 'any'] as const, ...SEVERITIES.map((severity) => [severity, severity] as const)];
const PAGE = 200;
const SPAN = '-30d';

export function Alarms() {
  const [state, setState] = useQueryParam('state');
  const [severity, setSeverity] = useQueryParam('severity');
  const [where, setWhere] = useQueryParam('where');
  const isCleared = state === 'cleared';
  const apiRequest: ApiRequest = {
    path: '/api/v1/alarms',
    query: { state, severity, where, limit: PAGE, from: isCleared ? SPAN : '' },
  };
  const command = [
    isCleared ? `holdfast alarm history --from ${SPAN}` : 'holdfast alarm list',
    state && !isCleared && `--state ${state}`,
    severity && `--severity ${severity}`,
    where && `--where ${shellQuote(where)}`,
  ];
  const alarms = usePages<Alarm>(apiRequest, isCleared ? undefined : 5_000);
  // Longer lists keep the API's order, so that rows do not move while further pages load.
  const isRanked = !isCleared && !alarms.more && alarms.rows.length <= PAGE;
  return (
    <View
      title="Alarms"
      headerActions={<a href={to(['rules'])}>Rules</a>}
      apiRequest={apiRequest}
      command={command.filter(Boolean).join(' ')}
      problem={alarms.problem}
    >
      <DeviceFilter key={where} value={where} set={setWhere} />
      <p className="bar">
        <Select label="State" value={state} options={STATES} set={setState} />
        <Select label="Severity" value={severity} options={SEVERITY_CHOICES} set={setSeverity} />
        <button type="button" onClick={alarms.refresh}>
          Refresh
        </button>
      </p>
      {alarms.more && <Empty>Sorted by device. Filter by severity to find the most urgent alarms.</Empty>}
      <AlarmTable
        rows={isRanked ? alarms.rows.toSorted(byUrgency) : alarms.rows}
        more={alarms.more}
        empty={emptyText(alarms, isCleared ? 'No alarms were cleared in the last 30 days.' : state || severity || where ? 'No open alarms match the filter.' : 'There are no open alarms.')}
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
        title: 'Source',
        cell: ({ device, group }) => group ?? <a href={to(['devices', device])}>{device}</a>,
      },
      { title: 'State', cell: alarmState },
      { title: 'Since', cell: ({ since }) => <RelativeTime at={since} /> },
      { title: 'Values', cell: ({ values }) => <code>{formatValues(values)}</code> },
    ]}
  />
);

const formatValues = (values: Alarm['values']) =>
  Object.entries(values)
    .map(([name, value]) => `${name} ${short(value)}`)
    .join(', ');

const DIALOGS = {
  acknowledge: { title: 'Acknowledge alarm', button: 'Acknowledge' },
  snooze: { title: 'Snooze notifications', button: 'Snooze' },
  clear: { title: 'Clear alarm', button: 'Clear alarm' },
};

export function AlarmView({ id }: { id: string }) {
  const can = usePermissions();
  const [dialogKind, setDialogKind] = useState<keyof typeof DIALOGS>();
  const path = `/api/v1/alarms/${encodeURIComponent(id)}`;
  const { body: alarm, problem, refresh } = useQuery<Alarm>({ path }, 3_000);
  const close = () => {
    setDialogKind(undefined);
    refresh();
  };
  const isOpen = alarm && alarm.state !== 'cleared';
  return (
    <View
      title={alarm ? `${alarm.rule} on ${alarm.group ?? alarm.device}` : id}
      headerActions={alarm && <Badge tone={isOpen ? severityTone(alarm.severity) : 'good'}>{alarmState(alarm)}</Badge>}
      apiRequest={{ path }}
      command="holdfast alarm list"
      problem={problem}
    >
      {alarm && (
        <>
          <PropertyList
            properties={[
              ['Severity', alarm.severity],
              ['Rule', <a key="rule" href={ruleLink(alarm.rule)}>{alarm.rule}</a>],
              ['Source', alarm.group ?? <a key="device" href={to(['devices', alarm.device])}>{alarm.device}</a>],
              ['Since', <RelativeTime key="since" at={alarm.since} />],
              ...Object.entries(alarm.values).map(([name, value]): [string, string] => [name, short(value)]),
              ...(alarm.snoozed_until ? [['Snooze ends', <RelativeTime key="until" at={alarm.snoozed_until} />] as [string, React.ReactNode]] : []),
            ]}
          />
          {can('twins:write') && isOpen && (
            <p className="bar">
              <button type="button" className="main" onClick={() => setDialogKind('acknowledge')}>
                Acknowledge
              </button>
              <button type="button" onClick={() => setDialogKind('snooze')}>
                Snooze
              </button>
              <button type="button" onClick={() => setDialogKind('clear')}>
                Clear
              </button>
            </p>
          )}
          <Panel title="History">
            <ol className="timeline">
              {alarm.steps.toReversed().map((step) => (
                <li key={`${step.at} ${step.change}`}>
                  <RelativeTime at={step.at} /> {step.change}
                  {step.by && ` by ${step.by}`}
                  {step.note && `: ${step.note}`}
                </li>
              ))}
            </ol>
          </Panel>
        </>
      )}
      {dialogKind && (
        <FormDialog
          title={DIALOGS[dialogKind].title}
          submitLabel={DIALOGS[dialogKind].button}
          close={close}
          action={async (data) => {
            const body = { note: formValue(data, 'note'), ...(dialogKind === 'snooze' && { until: formValue(data, 'until') }) };
            await request({ method: 'POST', path: `${path}/${dialogKind}`, body });
            // Only open alarms have a page.
            if (dialogKind === 'clear') replace(to(['alarms']));
          }}
        >
          {dialogKind === 'clear' && (
            <p>
              Clearing {id} notifies its destinations and runs the actions in <code>after</code>. If the condition
              persists, the rule raises a new alarm.
            </p>
          )}
          {dialogKind === 'snooze' && (
            <Field label="Duration" hint="30m, 2h, 1d">
              <input name="until" defaultValue="2h" required />
            </Field>
          )}
          <Field label="Note">
            <input name="note" placeholder="Investigating" />
          </Field>
        </FormDialog>
      )}
    </View>
  );
}

function Deliveries() {
  const can = usePermissions();
  const { body, problem, refresh } = useQuery<Deliveries>({ path: '/api/v1/deliveries', query: { limit: 200 } }, 10_000);
  if (!body || body.items.length === 0) return <ErrorMessage problem={problem} />;
  const path = (delivery: Delivery) => `/api/v1/deliveries/${encodeURIComponent(delivery.id)}`;
  return (
    <Panel title="Undelivered notifications">
      <Table
        label="Notifications"
        rows={body.items}
        id={({ id }) => id}
        empty=""
        columns={[
          { title: 'Destination', cell: ({ to }) => to },
          { title: 'Alarm', cell: ({ rule, device, change }) => `${rule} on ${device}: ${change}` },
          {
            title: 'State',
            cell: ({ state }) => <Badge tone={state === 'dead' ? 'bad' : 'busy'}>{state}</Badge>,
          },
          { title: 'Since', cell: ({ since }) => <RelativeTime at={since} /> },
          { title: 'Reason', cell: ({ reason }) => reason },
          {
            title: 'Actions',
            cell: (delivery) =>
              can('twins:write') &&
              delivery.state === 'dead' && (
                <>
                  <Action action={() => request({ method: 'POST', path: `${path(delivery)}/replay` }).then(refresh)}>Replay</Action>{' '}
                  <Action
                    action={() => request({ method: 'DELETE', path: path(delivery) }).then(refresh)}
                    confirmText={`The notification about ${delivery.rule} on ${delivery.device} will not be sent to ${delivery.to}.`}
                  >
                    Discard
                  </Action>
                </>
              ),
          },
        ]}
      />
    </Panel>
  );
}
