/** One panel of a dashboard, which runs its own query: a chart query for a form, or else its SQL. */

import type { ReactNode } from 'react';

import { useCharts } from '../../api/charts';
import type { SqlPreview } from '../../api/sql';
import type { ChartList, ChartRequest, DashboardPanel } from '../../api/types';
import { ago, plural } from '../../format';
import type { TimeRange } from '../../time-range';
import { ErrorMessage, LOADING, Panel, Placeholder } from '../../ui/basics';
import { Chart } from '../../ui/chart';
import { chartLines } from '../../ui/lines';
import { QueryResultView } from '../sql/result';
import { AGGREGATES, formOf, formRequest } from './form';
import { usePanelForm } from './old-form';
import { usePanelSql } from './panel-sql';
import { tagCondition, useTagFilters } from './tag-filter';

interface Props {
  panel: DashboardPanel;
  range: TimeRange;
}

export function PanelView({ panel, range, children }: Props & { children?: ReactNode }) {
  const { form, isLoading } = usePanelForm(panel);
  const query = form && formRequest(panel.type, form);
  return (
    <div className={`dashboard-panel type-${panel.type}`} style={{ gridColumn: `span ${panel.width ?? (panel.type === 'single_value' ? 3 : 6)}` }}>
      <Panel title={panel.title}>
        {isLoading ? <Placeholder>{LOADING}</Placeholder> : query ? <FormPanel panel={panel} range={range} query={query} /> : <SqlPanel panel={panel} range={range} />}
        {children}
      </Panel>
    </div>
  );
}

const Notes = ({ texts }: { texts: string[] }) => [...new Set(texts)].map((text) => <p key={text} className="omission">{text}</p>);

function SqlPanel({ panel, range }: Props) {
  const { body, problem, isLoading } = usePanelSql(panel, range, useTagFilters());
  if (!body || problem) return isLoading ? <Placeholder>{LOADING}</Placeholder> : <ErrorMessage problem={problem} />;
  return (
    <>
      <QueryResultView result={body} panel={panel} range={/\$__time(Filter|From)/.test(panel.query) ? range : undefined} />
      <Notes texts={body.omissions} />
    </>
  );
}

function FormPanel({ panel, range, query }: Props & { query: ChartRequest }) {
  const { body, problem, isLoading } = useCharts({ ...query, where: tagCondition(useTagFilters()) }, range);
  const [chart] = body?.charts ?? [];
  if (!body || !chart || problem) return isLoading ? <Placeholder>{LOADING}</Placeholder> : <ErrorMessage problem={problem} />;
  // A column that an earlier release selected may have only the values of components.
  if (chart.lines.length === 0 && !formOf(panel)) return <SqlPanel panel={panel} range={range} />;
  const name = AGGREGATES.find(([aggregate]) => aggregate === query.aggregate)?.[1].toLowerCase() ?? '';
  const unit = panel.unit ?? (query.aggregate === 'count' || panel.type === 'map' ? undefined : chart.field.unit);
  const [line] = chart.lines;
  return (
    <>
      {panel.type === 'time_series' ? (
        <Chart title={panel.title} unit={unit ?? ''} fitToData range={range} {...chartLines(chart, name, query.aggregate === 'avg' && query.group_by !== 'device')} />
      ) : (
        <QueryResultView result={asRows(body, query, name)} panel={{ ...panel, unit }} range={range} />
      )}
      {panel.type === 'single_value' && line?.oldest_at && (
        <small>{query.aggregate === 'sum' ? 'Sum' : 'Average'} of the latest values of {plural(line.devices, 'device')}; the oldest is from {ago(line.oldest_at)}.</small>
      )}
      <Notes texts={body.omissions.map(({ message }) => message)} />
    </>
  );
}

/** A row for each line, with a column for each field. */
function asRows({ charts }: ChartList, { group_by, aggregate }: ChartRequest, name: string): SqlPreview {
  const [first = [], second] = charts.map(({ lines }) => lines);
  const longitudes = new Map(second?.map(({ label, value }) => [label, value]));
  const lines = first.toSorted((a, b) => (aggregate === 'min' ? a.value - b.value : b.value - a.value));
  return {
    columns: [{ name: group_by === 'device' ? 'device' : 'group', type: 'text' }, ...(second ? ['latitude', 'longitude'] : [name]).map((name) => ({ name, type: 'float8' }))],
    rows: lines.map(({ label, value }) => (second ? [label, value, longitudes.get(label) ?? null] : [label, value])),
    notices: [],
    isTruncated: false,
  };
}
