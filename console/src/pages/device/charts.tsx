/** The charts of one device, with what their query omitted. */

import type { useDeviceCharts } from '../../api/device-charts';
import type { ChartView } from '../../api/types';
import type { TimeRange } from '../../time-range';
import { ErrorMessage, Placeholder } from '../../ui/basics';
import { Chart, Omissions } from '../../ui/chart';
import { chartLines } from '../../ui/lines';
import { emptyText } from '../../ui/table';

interface Props {
  query: ReturnType<typeof useDeviceCharts>;
  charts: ChartView[];
  range: TimeRange;
  title: (field: ChartView['field']) => string;
}

export const DeviceCharts = ({ query, charts, range, title }: Props) => (
  <>
    <ErrorMessage problem={query.problem} />
    <Omissions list={query.body} />
    {charts.length === 0 && <Placeholder>{emptyText(query, 'No numeric values in this time range.')}</Placeholder>}
    <div className="charts wide">
      {charts.map((chart) => (
        <Chart key={chart.field.path} title={title(chart.field)} unit={chart.field.unit ?? ''} fitToData range={range} notes={<Omissions list={query.body} field={chart.field.path} />} {...chartLines(chart)} />
      ))}
    </div>
  </>
);
