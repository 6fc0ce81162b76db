/** The burn-down and the attainment of one SLO over its window or a calendar month. */

import { encodeSegment } from '../api/client';
import { useQuery } from '../api/hooks';
import type { Slo } from '../api/types';
import { count, dateTime, span } from '../format';
import { useQueryParam } from '../route';
import { Code, ErrorMessage, LOADING, Panel, PropertyList, Select } from '../ui/basics';
import { Chart } from '../ui/chart';
import { Table } from '../ui/table';

export const SLOS_PATH = '/api/v1/slos';
export const TIME_ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;
const REFRESH_MS = 15_000;
const PERIODS = [['', 'Rolling window'], ['this', 'This month'], ['last', 'Last month']] as const;

/** Rounds down, so that a missed target never looks met. */
export const percent = (ratio: number | null | undefined) => (typeof ratio === 'number' ? `${Math.floor(ratio * 1e6 + 1e-6) / 1e4} %` : '–');

const Warnings = ({ slo }: { slo: Slo | undefined }) => slo?.warnings?.map((text) => <p key={text} className="notice" role="status">Warning: <Code text={text} /></p>);

export function SloDetails({ name }: { name: string }) {
  const [month, setMonth] = useQueryParam('month');
  const { body: slo, problem } = useQuery<Slo>({ path: `${SLOS_PATH}/${encodeSegment(name)}`, query: { month, time_zone: TIME_ZONE, burn_down: true } }, REFRESH_MS);
  const points = slo?.period?.burn_down ?? [];
  const edit = slo?.earlier?.at(-1);
  return (
    <Panel title={`Error budget of ${name}`} headerActions={<Select label="Period" value={month} options={PERIODS} set={setMonth} />}>
      <ErrorMessage problem={problem} />
      <Warnings slo={slo} />
      {edit && !month && <p className="notice">The budget started again at {dateTime(edit.to)}. Until then, the SLO measured <code>{edit.measures}</code>; select a month to include those counts.</p>}
      {slo?.period && (
        <PropertyList
          properties={[
            ['Attainment', percent(slo.attainment)],
            ['Target', percent(slo.target)],
            ['Bad', `${count(slo.bad)} of ${count(slo.total)}`],
            ['Downtime', slo.downtime_secs ? span(slo.downtime_secs * 1000) : '–'],
            ['From', dateTime(slo.period.from).slice(0, -3)],
            ['To', dateTime(slo.period.to).slice(0, -3)],
            ['Time zone', slo.period.time_zone],
          ]}
        />
      )}
      <Chart
        title="Budget remaining"
        unit="%"
        at={points.map(({ at }) => Date.parse(at))}
        lines={[{ label: name, values: points.map(({ budget_remaining }) => budget_remaining * 100) }]}
        threshold={0}
        empty={slo || problem ? 'No events were counted in this period.' : LOADING}
      />
      {month && edit && (
        <Table
          label="Definitions in the period"
          rows={slo?.period?.parts ?? []}
          id={({ from }) => from}
          empty="No definition applied in this period."
          columns={[
            { title: 'Measures', cell: ({ measures }) => <code>{measures}</code> },
            { title: 'From', cell: ({ from }) => dateTime(from) },
            { title: 'To', cell: ({ to }) => dateTime(to) },
            { title: 'Attainment', cell: ({ attainment }) => percent(attainment), isNumeric: true },
            { title: 'Bad', cell: ({ bad, good }) => `${count(bad)} of ${count(bad + good)}`, isNumeric: true },
          ]}
        />
      )}
    </Panel>
  );
}
