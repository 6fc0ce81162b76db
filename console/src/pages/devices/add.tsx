/** The form that registers one device. */

import { Plus } from 'lucide-react';

import { request } from '../../api/client';
import { parseField } from '../../api/json';
import type { DeviceImport } from '../../api/types';
import { to } from '../../route';
import { usePermissions } from '../../session';
import { Checkbox, DialogButton, Field, FormDialog, formValue } from '../../ui/basics';
import { formPassword, PasswordField } from '../../ui/password-field';
import { ProfileField } from '../../ui/profile-field';

async function register(data: FormData): Promise<void> {
  const [id, profile, tags, password] = [formValue(data, 'id'), formValue(data, 'profile'), formValue(data, 'tags'), formPassword(data)];
  const hasKeys = data.has('keys') && !password;
  const body = { devices: [{ id, ...(profile && { profile }), ...(password && { password }), ...(tags && { tags: parseField('Tags', tags) }) }], generate_keys: hasKeys };
  const [outcome] = (await request<DeviceImport>({ method: 'POST', path: '/api/v1/device-imports', body })).body.results;
  if (outcome?.result !== 'created') throw new Error(outcome?.error?.detail ?? `The device ${id} already exists.`);
  location.assign(to(['devices', id], { show: hasKeys && 'credentials' }));
}

export function AddDevice() {
  const can = usePermissions();
  return (
    <DialogButton className="main" label={<><Plus /> Add device</>}>
      {(close) => (
        <FormDialog title="Add device" submitLabel="Add" close={close} action={register}>
          <Field label="Device ID">
            <input name="id" required spellCheck={false} autoCapitalize="off" />
          </Field>
          <ProfileField />
          <Field label="Tags" hint="Optional JSON object">
            <textarea name="tags" rows={3} placeholder='{"site": "north"}' spellCheck={false} />
          </Field>
          {can('credentials:manage') && (
            <>
              <PasswordField hint="Optional. A device with a password gets no keys." />
              <Checkbox name="keys" isOn>Generate keys</Checkbox>
            </>
          )}
        </FormDialog>
      )}
    </DialogButton>
  );
}
