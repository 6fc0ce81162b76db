/** Metered usage over time, and the devices that send more than they need to. */

import { Download } from 'lucide-react';
import { useState } from 'react';

import { requestWithoutTimeout, shellQuote } from '../api/client';
import { useQuery } from '../api/hooks';
import type { ChattyReport, Usage as UsageView } from '../api/types';
import { downloadResponse } from '../download';
import { bytes, count } from '../format';
import { tenant as selectedTenant, to, useRoute, withParams } from '../route';
import { useImplicitTenant, useSession } from '../session';
import { Action, Badge, Panel, Select, View } from '../ui/basics';
import { Chart } from '../ui/chart';
import { emptyText, Table } from '../ui/table';
import { TimePicker } from '../ui/time-picker';
import { CostForecast } from './cost';
import { MonthAndZone, useUsagePeriod } from './usage-period';

const PATH = '/api/v1/usage';
const REFRESH_MS = 30_000;
const SCOPES = [['', 'Selected tenant'], ['all', 'All tenants']] as const;

export function Usage() {
  const { period, range, by, month } = useUsagePeriod();
  const [implicit, own] = [useImplicitTenant(), useSession().tenant];
  const isAll = useRoute().query.get('scope') === 'all' && !own && !selectedTenant();
  // The API reports all tenants to a request that names none.
  const name = isAll ? '' : selectedTenant() || implicit;
  const headers: Record<string, string> = isAll || selectedTenant() ? {} : { 'Holdfast-Tenant': name };
  const apiRequest = { path: PATH, query: period, headers };
  const totals = useQuery<UsageView>(apiRequest, REFRESH_MS);
  const periods = useQuery<UsageView>({ ...apiRequest, query: { ...period, by } }, REFRESH_MS);
  const shown = month && totals.body ? { from: String(Date.parse(totals.body.from)), to: String(Date.parse(totals.body.to)) } : range;
  const steps = periods.body && sumsPerStep(periods.body, by);
  const flags = Object.entries({ ...period, tenant: name }).flatMap(([flag, value]) => (value ? [`--${flag.replace('_', '-')} ${shellQuote(value)}`] : []));
  const save = (grouping: string) => () => downloadResponse(`usage${month && `-${month}`}-by-${grouping}.csv`, { ...apiRequest, query: { ...period, by: grouping, format: 'csv' } });
  return (
    <View title="Usage and cost" tools={<TimePicker range={shown} />} apiRequest={apiRequest} command={`holdfast usage ${flags.join(' ')} --output csv`} problem={totals.problem ?? periods.problem}>
      <p className="bar">
        <MonthAndZone month={month} zone={period.time_zone} />
        {!own && <Select label="Show" value={isAll ? 'all' : ''} options={SCOPES} set={(scope) => location.assign(withParams(scope ? { scope, tenant: '' } : { scope }))} />}
      </p>
      <Notices label="Incomplete" texts={totals.body?.problems} />
      <Notices label="Warning" texts={totals.body?.warnings} />
      <Panel title="Totals" headerActions={<Action action={save('tenant')}><Download /> Download CSV</Action>}>
        <Table
          label="Usage per tenant"
          rows={totals.body?.items ?? []}
          id={({ tenant }) => tenant}
          empty={emptyText(totals, 'There is no usage in this period.')}
          columns={[
            { title: 'Tenant', cell: ({ tenant }) => tenant },
            { title: 'Active devices', cell: (it) => devices(it.active_devices), isNumeric: true },
            { title: 'Registered', cell: (it) => devices(it.registered_devices), isNumeric: true },
            { title: 'Messages', cell: (it) => count(it.messages), isNumeric: true },
            { title: 'Payload', cell: (it) => bytes(it.bytes), isNumeric: true },
            { title: 'Twin updates', cell: (it) => count(it.twin_updates), isNumeric: true },
            { title: 'To devices', cell: (it) => count(it.messages_to_devices), isNumeric: true },
            { title: 'Method calls', cell: (it) => count(it.method_calls), isNumeric: true },
            { title: 'Connected minutes', cell: (it) => count(it.connected_minutes), isNumeric: true },
            { title: 'Stored', cell: (it) => bytes(it.stored_bytes), isNumeric: true },
            { title: 'Archive', cell: (it) => bytes(it.archive_bytes), isNumeric: true },
          ]}
        />
        {totals.body && <small>From {localTime(totals.body.from)} to {localTime(totals.body.to)}, {totals.body.time_zone}. Active devices include those deleted since; registered devices are counted at the end.</small>}
      </Panel>
      {steps && (
        <Panel title={by === 'hour' ? 'Hours' : 'Days'} headerActions={<Action action={save(by)}><Download /> CSV by {by}</Action>}>
          <div className="charts wide">
            <Chart title={`Messages per ${by}`} unit="" range={shown} at={steps.map(({ at }) => at)} lines={[{ label: 'Messages', values: steps.map(({ messages }) => messages) }]} />
            <Chart title={`Active devices per ${by}`} unit="" range={shown} at={steps.map(({ at }) => at)} lines={[{ label: 'Active devices', values: steps.map(({ active }) => active) }]} />
          </div>
        </Panel>
      )}
      <ChattyDevices />
      <CostForecast headers={headers} />
    </View>
  );
}

const devices = (value: number | null | undefined) => (typeof value === 'number' ? count(value) : 'Unknown');
const localTime = (time: string) => time.slice(0, 16).replace('T', ' ');

/** Adds up the tenants, and fills in the periods without usage, which the API omits. */
function sumsPerStep(usage: UsageView, by: 'hour' | 'day') {
  const stepMs = by === 'hour' ? 3_600_000 : 86_400_000;
  const sums = new Map<number, { at: number; end: number; messages: number; active: number | null }>();
  for (const { from, to, messages, active_devices } of usage.items) {
    const at = Date.parse(from);
    const sum = sums.get(at) ?? { at, end: Date.parse(to), messages: 0, active: 0 };
    sums.set(at, { ...sum, messages: sum.messages + messages, active: sum.active !== null && typeof active_devices === 'number' ? sum.active + active_devices : null });
  }
  const steps = [];
  let next = Date.parse(usage.from);
  const end = Date.parse(usage.to);
  for (const sum of [...[...sums.values()].sort((a, b) => a.at - b.at), { at: end, end, messages: 0, active: 0 }]) {
    // A day can be an hour longer.
    for (; next + stepMs / 24 < sum.at; next += stepMs) steps.push({ at: next, messages: 0, active: 0 });
    if (sum.at < end) steps.push(sum);
    next = sum.end;
  }
  return steps;
}

const Notices = ({ label, texts = [] }: { label: string; texts: string[] | undefined }) =>
  texts.map((text) => (
    <p key={text} role="status">
      <Badge tone="warn">{label}</Badge> {text}
    </p>
  ));

function ChattyDevices() {
  const [report, setReport] = useState<ChattyReport>();
  const analyze = async () => setReport((await requestWithoutTimeout<ChattyReport>({ path: `${PATH}/chatty` })).body);
  return (
    <Panel title="Chatty devices" headerActions={<Action action={analyze}>Analyze</Action>}>
      <Notices label="Incomplete" texts={report?.problems} />
      <Table
        label="Findings"
        rows={report ? findings(report) : []}
        id={({ subject, finding }) => `${subject} ${finding}`}
        empty={report ? 'No device sends more than it needs to.' : 'Compares the activity of each device since yesterday with that of its model.'}
        columns={[
          { title: 'Device or field', cell: ({ subject, isDevice }) => (isDevice ? <a href={to(['devices', subject])}>{subject}</a> : subject) },
          { title: 'Finding', cell: ({ finding }) => finding },
          { title: 'Estimated saving', cell: ({ saving }) => saving },
        ]}
      />
    </Panel>
  );
}

const findings = ({ outliers, reconnect_loops, fields }: ChattyReport) => [
  ...outliers.map((it) => ({ subject: it.device, isDevice: true, finding: `Sends ${it.times_median} times the median`, saving: `${count(it.messages_saved)} messages` })),
  ...reconnect_loops.map((it) => ({ subject: it.device, isDevice: true, finding: 'Reconnect loop', saving: `${count(it.connects - 1)} connects` })),
  ...fields.map((it) => ({ subject: it.field, isDevice: false, finding: `Rarely changes in ${it.group ?? 'devices without a model'}`, saving: bytes(it.bytes_saved) })),
];
