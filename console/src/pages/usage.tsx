/** Metered usage over time, and the devices that send more than they need to. */

import { useState } from 'react';

import { requestWithoutTimeout } from '../api/client';
import { useQuery } from '../api/hooks';
import type { ChattyReport, Usage as UsageView } from '../api/types';
import { bytes, count } from '../format';
import { to } from '../route';
import { bounds, durationOf, useTimeRange } from '../time-range';
import { Action, Badge, Panel, View } from '../ui/basics';
import { Chart } from '../ui/chart';
import { emptyText, Table } from '../ui/table';
import { TimePicker } from '../ui/time-picker';
import { CostForecast } from './cost';

const PATH = '/api/v1/usage';
const REFRESH_MS = 30_000;
const HOUR_MS = 3_600_000;

export function Usage() {
  const range = useTimeRange('-7d');
  const [by, stepMs] = durationOf(range) <= 7 * 24 * HOUR_MS ? ['hour', HOUR_MS] : ['day', 24 * HOUR_MS];
  // Usage is metered in whole hours, and the API rounds the end down.
  const period = { from: range.from, to: range.to && Math.ceil(bounds(range)[1] / HOUR_MS) * HOUR_MS };
  const apiRequest = { path: PATH, query: period };
  const totals = useQuery<UsageView>(apiRequest, REFRESH_MS);
  const periods = useQuery<UsageView>({ path: PATH, query: { ...period, by } }, REFRESH_MS);
  const messages = periods.body && messagesPerStep(periods.body, stepMs);
  return (
    <View title="Usage and cost" tools={<TimePicker range={range} />} apiRequest={apiRequest} command="holdfast usage --output csv" problem={totals.problem ?? periods.problem}>
      <Notices label="Incomplete" texts={totals.body?.problems} />
      <Notices label="Quota" texts={totals.body?.warnings} />
      <Panel title="Totals">
        <Table
          label="Usage per tenant"
          rows={totals.body?.items ?? []}
          id={({ tenant }) => tenant}
          empty={emptyText(totals, 'There is no usage in this period.')}
          columns={[
            { title: 'Tenant', cell: ({ tenant }) => tenant },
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
        {messages && <Chart title={`Messages per ${by}`} unit="" range={range} at={[...messages.keys()]} lines={[{ label: 'Messages', values: [...messages.values()] }]} />}
      </Panel>
      <ChattyDevices />
      <CostForecast />
    </View>
  );
}

/** The API omits periods without usage. */
function messagesPerStep(usage: UsageView, stepMs: number): Map<number, number> {
  const start = (time: string) => Math.floor(Date.parse(time) / stepMs) * stepMs;
  const sums = new Map<number, number>();
  for (let at = start(usage.from); at < Date.parse(usage.to); at += stepMs) sums.set(at, 0);
  for (const { from, messages } of usage.items) sums.set(start(from), (sums.get(start(from)) ?? 0) + messages);
  return sums;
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
