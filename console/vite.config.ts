import { readdirSync, readFileSync } from 'node:fs';

import react from '@vitejs/plugin-react';
import type { Plugin } from 'vite';
import { defineConfig } from 'vite';

/** The licence notices of the packages that these modules belong to. */
function licences(modules: string[]): string {
  const packages = new Set(modules.flatMap((id) => /node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(id)?.[1] ?? []));
  const notice = (name: string) => {
    const read = (file: string) => readFileSync(`node_modules/${name}/${file}`, 'utf8').replaceAll('\r', '').trim();
    const file = readdirSync(`node_modules/${name}`).find((file) => /^licen[sc]e/i.test(file));
    return file ? read(file) : (JSON.parse(read('package.json')) as { license: string }).license;
  };
  const byText = new Map<string, string[]>();
  for (const name of [...packages].sort()) byText.set(notice(name), [...(byText.get(notice(name)) ?? []), name]);
  const texts = [...byText].map(([text, names]) => `${names.join(', ')}\n\n${text}`);
  return `<!--\nThis page contains\n\n${texts.join('\n\n').replaceAll('--', '- -')}\n-->\n`;
}

/** Inlines script and style, so that the page never requests an asset from a node of another version. */
function oneFile(): Plugin {
  return {
    name: 'one-file',
    enforce: 'post',
    generateBundle(_, bundle) {
      const page = bundle['index.html'];
      if (page?.type !== 'asset') throw new Error('there is no page');
      const modules = Object.values(bundle).flatMap((part) => (part.type === 'chunk' ? part.moduleIds : []));
      let html = String(page.source);
      for (const [name, part] of Object.entries(bundle)) {
        if (part === page) continue;
        const text = part.type === 'chunk' ? part.code : String(part.source);
        const tag = new RegExp(`<(script|link)[^>]*(src|href)="[^"]*${name}"[^>]*>(</script>)?`);
        if (!tag.test(html)) throw new Error(`the page does not name ${name}`);
        html = html.replace(tag, '');
        // A function, because `$&` in a text would mean something.
        const inlined =
          part.type === 'chunk'
            ? `<script type="module">${text.replaceAll('</script', '<\\/script')}</script>`
            : `<style>${text}</style>`;
        const end = part.type === 'chunk' ? '</body>' : '</head>';
        html = html.replace(end, () => inlined + end);
        Reflect.deleteProperty(bundle, name);
      }
      page.source = html + licences(modules);
    },
  };
}

// To work on the console: HOLDFAST_URL and HOLDFAST_TOKEN name a running node, `npm run dev` serves the sources.
const node = process.env.HOLDFAST_URL ?? 'http://127.0.0.1:18831';
const token = process.env.HOLDFAST_TOKEN;

export default defineConfig({
  plugins: [react(), oneFile()],
  server: {
    host: '127.0.0.1',
    proxy: { '/api': { target: node, headers: token ? { Authorization: `Bearer ${token}` } : {} } },
  },
  build: { assetsInlineLimit: 100_000_000, cssCodeSplit: false, modulePreload: { polyfill: false }, target: 'es2024' },
});
