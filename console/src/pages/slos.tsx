/** Service level objectives with their error budgets. */

import { useState } from 'react';

import { encodeSegment, request } from '../api/client';
import { useQuery } from '../api/hooks';
import type { Slos as SloList } from '../api/types';
import { count, number } from '../format';
import { to, useQueryParam } from '../route';
import { usePermissions } from '../session';
import type { Tone } from '../ui/basics';
import { Action, Badge, Field, FormDialog, formValue, Panel, View } from '../ui/basics';
import { emptyText, Table } from '../ui/table';
import { percent, SloDetails, SLOS_PATH as PATH, TIME_ZONE } from './slo-details';

const REFRESH_MS = 5000;
const MONTH_REFRESH_MS = 60_000;
const INDICATORS = ['ingest', 'api', 'delivery', 'freshness', 'archive', 'replication'];
const TONES: Record<string, Tone> = { ok: 'good', slow_burn: 'warn', stale: 'warn', fast_burn: 'bad', spent: 'bad' };

export function Slos() {
  const canWrite = usePermissions()('twins:write');
  const slos = useQuery<SloList>({ path: PATH }, REFRESH_MS);
  const lastMonth = useQuery<SloList>({ path: PATH, query: { month: 'last', time_zone: TIME_ZONE } }, MONTH_REFRESH_MS);
  const [selected] = useQueryParam('slo');
  const shown = slos.body?.items.find(({ name }) => name === selected) ?? slos.body?.items[0];
  const lastMonthCell = ({ name }: { name: string }) => {
    const slo = lastMonth.body?.items.find((it) => it.name === name);
    if (typeof slo?.attainment !== 'number') return lastMonth.problem ? 'unknown' : '–';
    const remark = slo.period?.complete ? slo.warnings?.length && ' (edited)' : ' (partial)';
    return <a href={to(['slos'], { slo: name, month: 'last' })}>{percent(slo.attainment)}{remark}</a>;
  };
  const [isAdding, setAdding] = useState(false);
  const add = async (data: FormData) => {
    const value = (key: string) => formValue(data, key).trim();
    if (slos.body?.items.some(({ name }) => name === value('name'))) throw new Error('An SLO with this name exists. Edit it with `holdfast slo put`.');
    const then = value('webhook') ? [{ webhook: value('webhook') }] : [];
    const body = { indicator: value('indicator'), threshold: value('threshold') || null, target: `${value('target')}%`, window: value('window'), then };
    await request({ method: 'PUT', path: `${PATH}/${encodeSegment(value('name'))}`, body });
    slos.refresh();
  };
  const remove = (name: string) => request({ method: 'DELETE', path: `${PATH}/${encodeSegment(name)}` }).then(slos.refresh);
  return (
    <View title="SLOs" apiRequest={{ path: PATH }} command="holdfast slo list" problem={slos.problem}>
      <Panel title="Error budgets" headerActions={canWrite && (<button type="button" onClick={() => setAdding(true)}>New SLO</button>)}>
        <Table
          label="SLOs"
          rows={slos.body?.items ?? []}
          id={({ name }) => name}
          empty={emptyText(slos, 'The tenant has no service level objectives.')}
          columns={[
            { title: 'SLO', cell: ({ name }) => <a href={to(['slos'], { slo: name })}>{name}</a> },
            { title: 'Objective', cell: (it) => `${it.indicator}${it.threshold ? ` within ${it.threshold}` : ''}: ${percent(it.target)} over ${it.window ?? ''}` },
            { title: 'State', cell: ({ state }) => <Badge tone={TONES[state] ?? 'plain'}>{state.replace('_', ' ')}</Badge> },
            { title: 'Attainment', cell: ({ attainment }) => percent(attainment), isNumeric: true },
            { title: 'Last month', cell: lastMonthCell, isNumeric: true },
            { title: 'Budget remaining', cell: ({ budget_remaining }) => <>{percent(budget_remaining && Math.max(0, Math.floor(budget_remaining * 1000) / 1000))} <meter className="short" value={budget_remaining ?? 0} aria-hidden="true" /></>, isNumeric: true },
            { title: 'Burn rate (1 h)', cell: ({ burn_rate }) => (typeof burn_rate === 'number' ? number(burn_rate) : '–'), isNumeric: true },
            { title: 'Bad', cell: ({ bad, total }) => `${count(bad)} of ${count(total)}`, isNumeric: true },
            { title: 'Actions', cell: ({ name }) => canWrite && (<Action action={() => remove(name)} confirmText={`The counts of ${name} will be deleted.`}>Delete</Action>) },
          ]}
        />
      </Panel>
      {shown && <SloDetails key={shown.name} name={shown.name} />}
      {isAdding && (
        <FormDialog title="New SLO" submitLabel="Save" close={() => setAdding(false)} action={add}>
          <Field label="Name"><input name="name" required /></Field>
          <Field label="Indicator">
            <select name="indicator">{INDICATORS.map((it) => <option key={it}>{it}</option>)}</select>
          </Field>
          <Field label="Threshold" hint="The longest good latency or age, such as 250ms"><input name="threshold" /></Field>
          <Field label="Target (%)"><input name="target" type="number" step="any" min={50} max={100} defaultValue={99.9} required /></Field>
          <Field label="Window"><input name="window" defaultValue="30d" required /></Field>
          <Field label="Webhook" hint="The destination of burn rate alarms"><input name="webhook" /></Field>
        </FormDialog>
      )}
    </View>
  );
}
