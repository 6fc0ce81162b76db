/** Form fields generated from the JSON Schema of a device model. */

import { isObject, parseDocument, parseField } from '../api/json';
import type { Json } from '../api/types';
import { Field } from './basics';

export interface Schema {
  type?: string;
  title?: string;
  description?: string;
  format?: string;
  minimum?: number;
  maximum?: number;
  enum?: Json[];
  properties?: Record<string, Schema>;
  'x-enum-titles'?: string[];
  'x-unit'?: string;
  'x-request-title'?: string;
  'x-component'?: boolean;
}

const EXAMPLES: Record<string, string> = { 'date-time': '2026-03-01T08:00:00Z', date: '2026-03-01', time: '08:00:00Z', duration: 'PT5M' };

const choices = (schema: Schema) => schema.enum ?? (schema.type === 'boolean' ? [true, false] : undefined);
const isText = (schema: Schema) => schema.type === 'string' && !schema.enum;
const isNumeric = (schema: Schema) => schema.type === 'number' || schema.type === 'integer';
const member = (value: Json | undefined, name: string) => (isObject(value) && Object.hasOwn(value, name) ? value[name] : undefined);

/** The text of the input that shows `value`. A value that the input cannot show leaves it empty. */
function inputText(schema: Schema, value: Json | undefined): string {
  if (value === undefined) return '';
  if (isText(schema) && typeof value === 'string') return value.replace(/[\r\n]/g, '');
  const text = JSON.stringify(value);
  return choices(schema)?.every((choice) => JSON.stringify(choice) !== text) ? '' : text;
}

function range({ minimum, maximum }: Schema): string {
  // The limits of 32-bit and 64-bit integers are not worth showing.
  const isShown = (limit?: number) => limit !== undefined && Math.abs(limit) < 2 ** 31 - 1;
  return [isShown(minimum) && `at least ${minimum}`, isShown(maximum) && `at most ${maximum}`].filter(Boolean).join(', ');
}

export function SchemaFields({ schema, path, value }: { schema: Schema; path: string[]; value?: Json | undefined }) {
  const label = `${schema['x-request-title'] ?? schema.title ?? path.at(-1) ?? ''}${schema['x-unit'] ? ` (${schema['x-unit']})` : ''}`;
  if (schema.type === 'null') return null;
  if (schema.properties) {
    const fields = Object.entries(schema.properties).map(([name, inner]) => (
      <SchemaFields key={name} schema={inner} path={[...path, name]} value={member(value, name)} />
    ));
    if (path.length === 1) return fields;
    return (
      <fieldset>
        <legend>{label}</legend>
        {fields}
      </fieldset>
    );
  }
  const input = { name: path.join('.'), defaultValue: inputText(schema, value) };
  const options = choices(schema);
  const isScalar = options !== undefined || isText(schema) || isNumeric(schema);
  return (
    <Field label={label} hint={[schema.description, range(schema), !isScalar && `A JSON ${schema.type ?? 'value'}`].filter(Boolean).join(' · ')}>
      {options ? (
        <select {...input}>
          <option value="">not set</option>
          {options.map((option, at) => (
            <option key={at} value={JSON.stringify(option)}>
              {schema['x-enum-titles']?.[at] ?? JSON.stringify(option)}
            </option>
          ))}
        </select>
      ) : (
        <input {...input} spellCheck={false} placeholder={EXAMPLES[schema.format ?? '']} />
      )}
    </Field>
  );
}

/** A merge patch from `before` to the form's values; `undefined` if nothing was changed. */
export function readFields(data: FormData, schema: Schema, path: string[], before?: Json): Json | undefined {
  if (schema.properties) {
    const changed = Object.entries(schema.properties).flatMap(([name, inner]) => {
      const value = readFields(data, inner, [...path, name], member(before, name));
      return value === undefined ? [] : [[name, value] as const];
    });
    return changed.length > 0 ? { ...(schema['x-component'] && { __t: 'c' }), ...Object.fromEntries(changed) } : undefined;
  }
  const [text, label] = [data.get(path.join('.')), schema.title ?? path.join('.')];
  if (typeof text !== 'string' || text === inputText(schema, before)) return undefined;
  if (text === '') return null;
  if (isText(schema)) return text;
  if (!isNumeric(schema)) return withDeletions(parseField(label, text), before);
  if (!/^-?(0|[1-9]\d*)(\.\d+)?(e[+-]?\d+)?$/i.test(text.trim())) throw new Error(`${label} must be a number such as 21.5, without a unit.`);
  return parseDocument(text);
}

/** A merge patch keeps the members that it does not name. */
function withDeletions(value: Json, before: Json | undefined): Json {
  if (!isObject(value) || !isObject(before)) return value;
  return Object.fromEntries(Object.keys({ ...before, ...value }).map((name) => [name, withDeletions(member(value, name) ?? null, member(before, name))]));
}
