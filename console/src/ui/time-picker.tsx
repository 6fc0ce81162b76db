/** Selects the shared time range. */

import { Clock, RefreshCw, Undo2, ZoomOut } from 'lucide-react';
import { useState } from 'react';

import { refreshAll } from '../api/hooks';
import { dateTime, span } from '../format';
import type { TimeRange } from '../time-range';
import { bounds, isValid, setTimeRange, timeZone, zoomTo } from '../time-range';
import { Field, FormDialog, formValue, IconButton } from './basics';

const PRESETS = new Map([
  ['-5m', 'Last 5 minutes'],
  ['-15m', 'Last 15 minutes'],
  ['-1h', 'Last hour'],
  ['-2h', 'Last 2 hours'],
  ['-6h', 'Last 6 hours'],
  ['-24h', 'Last 24 hours'],
  ['-7d', 'Last 7 days'],
  ['-30d', 'Last 30 days'],
  ['-365d', 'Last year'],
]);

export function TimePicker({ range }: { range: TimeRange }) {
  const [custom, setCustom] = useState<[number, number]>();
  const [from, to] = bounds(range);
  const isPreset = !range.to && PRESETS.has(range.from);
  const zoomOut = () => {
    const end = Math.min(Date.now(), to + (to - from) / 2);
    zoomTo(end - 2 * (to - from), end);
  };
  const apply = (data: FormData) => {
    const time = (name: string) => String(Date.parse(formValue(data, name)));
    const selected = { from: time('From'), to: time('To') };
    return isValid(selected) ? Promise.resolve(setTimeRange(selected)) : Promise.reject(new Error('From must be before To, and both between 1970 and 2199.'));
  };
  return (
    <div className="time-picker">
      <Clock />
      <select
        aria-label="Time range"
        title={`${dateTime(from)} to ${dateTime(to)}`}
        value={isPreset ? range.from : ''}
        onChange={({ target: { value } }) => (value === 'custom' ? setCustom([from, to]) : setTimeRange({ from: value, to: '' }))}
      >
        {!isPreset && <option value="">{`${span(to - from)} from ${dateTime(from).slice(0, 16)}`}</option>}
        {[...PRESETS].map(([value, label]) => (
          <option key={value} value={value}>{label}</option>
        ))}
        <option value="custom">Custom …</option>
      </select>
      {!isPreset && <IconButton icon={Undo2} label="Reset zoom" action={() => setTimeRange({ from: '', to: '' })} />}
      <IconButton icon={ZoomOut} label="Zoom out" action={zoomOut} />
      <IconButton icon={RefreshCw} label="Reload data" action={refreshAll} />
      {custom && (
        <FormDialog title="Custom range" submitLabel="Apply" close={() => setCustom(undefined)} action={apply}>
          {['From', 'To'].map((name, at) => (
            <Field key={name} label={name}>
              <input name={name} type="datetime-local" step={1} required defaultValue={dateTime(custom[at] ?? 0).replace(' ', 'T')} />
            </Field>
          ))}
          <small>Time zone: {timeZone()}. You can also drag across a chart to zoom in.</small>
        </FormDialog>
      )}
    </div>
  );
}
