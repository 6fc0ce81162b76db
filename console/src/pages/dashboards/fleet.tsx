/** The dashboard of a device model, which needs no configuration. One query serves all its charts. */

import { Bell, Cpu, Wifi, WifiOff } from 'lucide-react';

import { chartRequest, useCharts } from '../../api/charts';
import { useQuery } from '../../api/hooks';
import type { Alarm, ChartRequest, ChartView, DeviceCount, Models, Page } from '../../api/types';
import { count, number } from '../../format';
import { to, useQueryParam } from '../../route';
import { usePermissions } from '../../session';
import type { TimeRange } from '../../time-range';
import { useTimeRange } from '../../time-range';
import { DialogButton, Placeholder, Select, View } from '../../ui/basics';
import { Chart, Omissions } from '../../ui/chart';
import { chartLines } from '../../ui/lines';
import { emptyText } from '../../ui/table';
import { Tile } from '../../ui/tile';
import { TimePicker } from '../../ui/time-picker';
import { byUrgency, severityTone } from '../alarms/model';
import { connectionShare } from '../home/tiles';
import { isLatitude, isLongitude, telemetryLink } from '../sql/result';
import { GROUPS_MAX, isCoordinate, modelCondition, NO_MODEL, useTwinPaths } from './fleet-twins';
import { EMPTY_FORM, formPanel } from './form';
import { PanelView } from './panel';
import { NewDashboard } from './store';
import { tagCondition, TagFilters, useTagFilters } from './tag-filter';

const FIELDS_PER_PAGE = 8;
const POLL_MS = 15_000;
const UNGROUPED = 'none';
/** In a link, because an empty parameter selects all streams. */
const DEFAULT_STREAM = '(default)';

export function FleetDashboard({ model }: { model: string }) {
  const canWrite = usePermissions()('twins:write');
  const range = useTimeRange('-24h');
  const models = useQuery<Models>({ path: '/api/v1/models' });
  const title = model === NO_MODEL ? 'Devices without a model' : (models.body?.items.find(({ id }) => id === model)?.display_name ?? model);
  const twins = useTwinPaths(model);
  const where = tagCondition(useTagFilters());
  const [by, setBy] = useQueryParam('by', twins.defaultGrouping ?? UNGROUPED);
  const [first, setFirst] = useQueryParam('fields', '0');
  const [stream, setStream] = useQueryParam('stream');
  const group = by === UNGROUPED ? '' : by;
  const query: ChartRequest = { model, where, group_by: group, lines: GROUPS_MAX, offset: Number(first) || 0, limit: FIELDS_PER_PAGE, stream: stream === DEFAULT_STREAM ? '' : stream || undefined };
  // The twins determine the default grouping.
  const result = useCharts(twins.isLoading ? null : query, range);
  const { fields = [], charts: all = [], streams = [], omissions = [] } = result.body ?? {};
  const sent = position(fields.map(({ path }) => path));
  const placed = model === NO_MODEL ? (position(twins.paths) ?? sent) : (sent ?? position(twins.paths));
  const charts = all.filter(({ field }) => !(sent && placed === sent && isCoordinate(field.path)));
  const map = placed && result.body ? [formPanel({ title: 'Positions', type: 'map', width: 12 }, { ...EMPTY_FORM, model, ...placed }, fields)] : [];
  const copy = () => charts.map(({ field: { path, title, unit } }) => formPanel({ title, type: 'time_series', unit }, { ...EMPTY_FORM, model, field: path, group }, fields));
  const pages = fields.flatMap((_, at) => (at % FIELDS_PER_PAGE ? [] : [[String(at), `${at + 1} to ${Math.min(fields.length, at + FIELDS_PER_PAGE)} of ${fields.length}`] as const]));
  const tools = (
    <>
      {(pages.length > 1 || (first !== '0' && pages.length > 0)) && <Select label="Fields" value={first} options={[...pages, ...(pages.some(([at]) => at === first) ? [] : [[first, ''] as const])]} set={setFirst} />}
      <TagFilters model={model} tags={twins.tags} />
      {(stream !== '' || streams.length > 1) && <Select label="Stream" value={stream} options={[['', 'All'], ...choices([stream, ...streams.map((name) => name || DEFAULT_STREAM)])]} set={setStream} />}
      <Select label="Group by" value={by} options={choices([UNGROUPED, ...twins.paths.filter((path) => !isCoordinate(path)), by])} set={setBy} />
      <TimePicker range={range} />
      {canWrite && result.body && <DialogButton label="Save a copy">{(close) => <NewDashboard title={title} panels={[...copy(), ...map]} close={close} />}</DialogButton>}
    </>
  );
  return (
    <View title={title} tools={tools} apiRequest={chartRequest(query, range)} problem={twins.problem ?? result.problem}>
      <FleetTiles where={[modelCondition(model), where].filter(Boolean).join(' AND ')} />
      <Omissions list={{ omissions: omissions.filter(({ kind }) => kind !== 'fields') }} />
      {charts.length === 0 && <Placeholder>{emptyText(twins.isLoading ? twins : result, 'These devices have no numeric telemetry in this time range.')}</Placeholder>}
      <div className="charts wide">
        {charts.map((chart) => (
          <Chart key={chart.field.path} title={chart.field.title} unit={chart.field.unit ?? ''} fitToData range={range} notes={<Omissions list={result.body} field={chart.field.path} />} {...chartLines(chart)}>
            <div className="extremes">
              <Extremes title="Highest" devices={chart.highest} unit={chart.field.unit} range={range} />
              <Extremes title="Lowest" devices={chart.lowest} unit={chart.field.unit} range={range} />
            </div>
          </Chart>
        ))}
      </div>
      {map.map((panel) => <PanelView key={panel.title} panel={panel} range={range} />)}
    </View>
  );
}

const choices = (values: string[]) => [...new Set(values)].filter(Boolean).map((value) => [value, value] as const);

function position(paths: string[]) {
  const [latitude, longitude] = [paths.find(isLatitude), paths.find(isLongitude)];
  return latitude && longitude ? { latitude, longitude } : undefined;
}

const Extremes = ({ title, devices, unit, range }: { title: string; devices: ChartView['highest']; unit?: string | null; range: TimeRange }) => (
  <div>
    <small>{title}</small>
    <ol aria-label={title}>
      {devices.map(({ device, value }) => (
        <li key={device}>
          <a href={telemetryLink(device, range)}>{device}</a> <span>{number(value)} {unit}</span>
        </li>
      ))}
    </ol>
  </div>
);

function FleetTiles({ where }: { where: string }) {
  const devices = useQuery<DeviceCount>({ method: 'POST', path: '/api/v1/query', body: { where, by: ['connected'] } }, POLL_MS);
  const alarms = useQuery<Page<Alarm>>({ path: '/api/v1/alarms', query: { where, limit: 200 } }, POLL_MS);
  const alarmCount = ({ items, next }: Page<Alarm>) => {
    const [worst] = items.toSorted(byUrgency);
    const more = next ? '+' : '';
    return { value: count(items.length) + more, note: `${items.filter(({ severity }) => severity === 'critical').length}${more} critical`, tone: worst && severityTone(worst.severity) };
  };
  return (
    <div className="tiles fitted">
      <Tile label="Registered" icon={Cpu} href={to(['devices'], { where })} query={devices} show={(all) => ({ value: count(all.count), note: 'In this fleet' })} />
      <Tile label="Online" icon={Wifi} href={to(['devices'], { where: `${where} AND connected` })} query={devices} show={(all) => connectionShare(all, true)} />
      <Tile label="Offline" icon={WifiOff} href={to(['devices'], { where: `${where} AND NOT connected` })} query={devices} show={(all) => connectionShare(all, false)} />
      <Tile label="Open alarms" icon={Bell} href={to(['alarms'], { where })} query={alarms} show={alarmCount} />
    </div>
  );
}
