/** The capacity and cost forecast. */

import { useQuery } from '../api/hooks';
import type { Forecast } from '../api/types';
import { useQueryParam } from '../route';
import { Code, ErrorMessage, LOADING, Panel, Placeholder, TextFilter } from '../ui/basics';
import { Table } from '../ui/table';

const ASSUMPTIONS = 'Based on the last seven days, built-in prices, default retention and a reference machine. `holdfast cost` accepts your own.';
export function CostForecast({ headers }: { headers: Record<string, string> }) {
  const [devices, setDevices] = useQueryParam('devices');
  const [growth, setGrowth] = useQueryParam('growth');
  const { body, problem, isLoading } = useQuery<Forecast>({ path: '/api/v1/usage/forecast', query: { devices, growth: growth.replace(/\s*%$/, '') }, headers });
  return (
    <Panel title="Cost forecast">
      <p className="bar">
        <TextFilter label="Active devices" hint="as today" value={devices} set={setDevices} />
        <TextFilter label="Growth per month (%)" hint="0" value={growth} set={setGrowth} />
      </p>
      <ErrorMessage problem={problem} />
      {isLoading && <Placeholder>{LOADING}</Placeholder>}
      {body && <p>{body.summary} See the assumptions below the tables.</p>}
      {body?.tables.map(({ title, header, rows }) => (
        <div key={title}>
          <h3>{title}</h3>
          <Table<string[]> label={title} rows={rows} id={(row) => row.join()} empty="" columns={header.map((title, at) => ({ title: title || 'Item', cell: (row) => row[at], isNumeric: at > 0 }))} />
        </div>
      ))}
      {[ASSUMPTIONS, ...(body?.notes ?? [])].map((note) => (
        <div key={note} className="sentence-case"><small><Code text={note} /></small></div>
      ))}
    </Panel>
  );
}
