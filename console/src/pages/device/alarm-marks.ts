/** Finds the readings of a device that have raised its alarms. */

import type { Alarm, ChartView } from '../../api/types';
import type { Tone } from '../../ui/basics';
import { componentOf, fieldsIn, inComponent, isPart, severityTone } from '../alarms/model';

interface Mark {
  path: string;
  /** A SenML base name. */
  sensor?: string;
}

const FULL_NAME = /^body\."(.*[:/])([^:/"]+)"$/;

/** Gives a field, or one of its lines, the tone of the first alarm that it has raised. */
export function alarmTones(alarms: Alarm[], charts: ChartView[]): (path: string, label?: string) => Tone | undefined {
  const marks = alarms.flatMap((alarm) => marksOf(alarm, charts).map((mark) => ({ ...mark, tone: severityTone(alarm.severity) })));
  return (path, label) => marks.find((mark) => mark.path === path && (!mark.sensor || !label || label.split(', ')[0] === mark.sensor))?.tone;
}

function marksOf(alarm: Alarm, charts: ChartView[]): Mark[] {
  const component = componentOf(alarm);
  return Object.entries(alarm.values).flatMap(([name, value]) =>
    fieldsIn([name]).flatMap((path): Mark[] => {
      const candidates = charts.filter(({ field, rule_path, lines }) => lines.length > 0 && (field.path === path || rule_path === path));
      const [, sensor, short = ''] = FULL_NAME.exec(path) ?? [];
      if (sensor && candidates.length === 0) return [{ path: inComponent('body', short), sensor }];
      if (component) return [isPart(component) ? { path: inComponent(path, component) } : { path, sensor: component }];
      // An alarm of a window, of reordered readings or of an earlier release does not name its component.
      const [only, other] = candidates.length > 1 ? candidates.filter((chart) => hasReached(chart, Number(value))) : candidates;
      if (only && !other) return [{ path: only.field.path }];
      return name === path || candidates.length === 0 ? [{ path }] : [];
    }),
  );
}

const hasReached = ({ lowest: [lowest], highest: [highest] }: ChartView, value: number) => lowest !== undefined && highest !== undefined && lowest.value <= value && value <= highest.value;
