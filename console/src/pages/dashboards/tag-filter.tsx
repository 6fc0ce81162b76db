/** Narrows a dashboard to the devices with certain tags. Each filter is a parameter of the link, such as `tags.site=north`. */

import { useState } from 'react';

import { useQuery } from '../../api/hooks';
import { isObject, parseOrText } from '../../api/json';
import type { DeviceCount } from '../../api/types';
import { short } from '../../format';
import { replace, useRoute, withParams } from '../../route';
import { ErrorMessage, Select } from '../../ui/basics';
import { literal } from '../../ui/device-filter';
import { modelCondition } from './fleet-twins';

export type TagFilter = [path: string, value: string];

const TAG_PATH = /^tags(\.(\w+|"([^"]|"")*"))+$/;

export const useTagFilters = (): TagFilter[] => [...useRoute().query].filter(([path, value]) => TAG_PATH.test(path) && value !== '');

/** A device expression, or undefined without filters. A link does not tell the text `7` from the number. */
export function tagCondition(filters: TagFilter[]): string | undefined {
  const matches = ([path, text]: TagFilter) => {
    const isTyped = /^(true|false|-?(0|[1-9]\d*)(\.\d+)?)$/.test(text);
    return isTyped ? `(${path} = ${literal(text)} OR ${path} = ${literal(parseOrText(text))})` : `${path} = ${literal(text)}`;
  };
  return filters.map(matches).join(' AND ') || undefined;
}

export function TagFilters({ model, tags }: { model: string; tags: string[] }) {
  const filters = useTagFilters();
  const [added, setAdded] = useState('');
  const shown = [...new Set([...filters.map(([path]) => path), added].filter(Boolean))];
  const unused = tags.filter((path) => !shown.includes(path));
  const set = (path: string, value: string) => {
    setAdded(added === path && !value ? '' : added);
    replace(withParams({ [path]: value }));
  };
  return (
    <>
      {shown.map((path) => <TagSelect key={path} model={model} path={path} value={filters.find(([other]) => other === path)?.[1] ?? ''} set={(value) => set(path, value)} />)}
      {unused.length > 0 && <Select label="Filter" value="" options={[['', 'Add a tag …'], ...unused.map((path) => [path, path] as const)]} set={setAdded} />}
    </>
  );
}

function TagSelect({ model, path, value, set }: { model: string; path: string; value: string; set: (value: string) => void }) {
  const { body, problem } = useQuery<DeviceCount>({ method: 'POST', path: '/api/v1/query', body: { where: modelCondition(model), by: [path] } });
  // Beside its count, a group has only the tag.
  const found = body?.groups?.flatMap((group) => Object.entries(group).filter(([name]) => name !== 'count').map(([, tag]) => tag)) ?? [];
  const texts = found.filter((tag) => tag !== null && !isObject(tag) && !Array.isArray(tag)).map(short);
  const values = [...new Set([value, ...texts])].filter(Boolean).sort((a, b) => a.localeCompare(b, 'en', { numeric: true }));
  return (
    <>
      <Select label={path} value={value} options={[['', 'All'], ...values.map((text) => [text, text] as const)]} set={set} />
      <ErrorMessage problem={problem} />
    </>
  );
}
