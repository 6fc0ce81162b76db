/** The form field for a device's password. */

import { Field } from './basics';

export const PasswordField = ({ hint, isRequired = false }: { hint: string; isRequired?: boolean }) => (
  <Field label="Password" hint={hint}>
    <input name="password" type="password" required={isRequired} autoComplete="new-password" />
  </Field>
);

/** The password is not trimmed, because the device must send exactly these characters. */
export function formPassword(data: FormData): string {
  const value = data.get('password');
  return typeof value === 'string' ? value : '';
}
