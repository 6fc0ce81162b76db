/** A headline figure that links to its details. */

import type { LucideIcon } from 'lucide-react';
import type { ReactNode } from 'react';

import type { QueryResult } from '../api/hooks';
import type { Tone } from './basics';

export interface TileContent {
  value: string;
  note: ReactNode;
  tone?: Tone;
}

interface Props<T> {
  label: string;
  icon: LucideIcon;
  href: string;
  query: Pick<QueryResult<T>, 'body' | 'problem'>;
  show: (body: T) => TileContent;
}

/** After a failed request, it does not present the previous value as current. */
export function Tile<T>({ label, icon: Icon, href, query: { body, problem }, show }: Props<T>) {
  const content: TileContent | undefined = problem ? { value: 'Unknown', note: problem.kind === 'shards-unavailable' ? problem.message : 'The request failed', tone: 'warn' } : body === undefined ? undefined : show(body);
  return (
    <a className={`tile tone-${content?.tone ?? 'plain'}`} href={href} title={problem?.message} aria-busy={!content}>
      <span>
        {label} <Icon />
      </span>
      <strong>{content?.value ?? '…'}</strong> <small>{content?.note ?? 'Loading'}</small>
    </a>
  );
}
