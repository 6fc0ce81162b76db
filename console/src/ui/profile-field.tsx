/** The form field that chooses the profile of a device. Its value is empty for none. */

import { useState } from 'react';

import { useQuery } from '../api/hooks';
import type { Profiles } from '../api/types';
import { Field } from './basics';

export function ProfileField({ current = '' }: { current?: string }) {
  const { body } = useQuery<Profiles>({ path: '/api/v1/profiles' });
  const [chosen, setChosen] = useState(current);
  const items = body?.items ?? [];
  // The current profile stays a choice while the list loads, and if it has been deleted.
  const names = new Set([...items.map(({ name }) => name), current].filter(Boolean));
  return (
    <Field label="Profile" hint={items.find(({ name }) => name === chosen)?.description ?? 'For a device that uses its own topics'}>
      <select name="profile" value={chosen} onChange={(event) => setChosen(event.target.value)}>
        <option value="">None</option>
        {[...names].map((name) => <option key={name}>{name}</option>)}
      </select>
    </Field>
  );
}
