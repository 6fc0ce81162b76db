/** Saves files. All CSV comes from the node, which escapes text that a spreadsheet would run as a formula. */

import type { ApiRequest } from './api/client';
import { send } from './api/client';

export function download(name: string, parts: BlobPart[]): void {
  const href = URL.createObjectURL(new Blob(parts, { type: 'application/octet-stream' }));
  Object.assign(document.createElement('a'), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Saves a complete response, with the byte order mark from which Excel detects UTF-8. The node limits its duration. */
export async function downloadResponse(name: string, apiRequest: ApiRequest): Promise<void> {
  const response = await send(apiRequest, new AbortController().signal);
  const body = await response.blob().catch(() => Promise.reject(new Error('The download failed: the response ended early. Nothing was saved.')));
  download(name, ['\uFEFF', body]);
}
