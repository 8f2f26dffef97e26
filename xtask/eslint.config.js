const js = require('@eslint/js');
const globals = require('globals');
const typescript = require('typescript-eslint');

module.exports = [
  {
    ignores: [
      'target/',
      'js/dist/',
      // These are older than the check.
      'server/src/http/page/page.js',
      'server/tests/clients/{bullmq,ioredis,node_redis}.js',
    ],
  },
  js.configs.recommended,
  { languageOptions: { sourceType: 'commonjs', globals: globals.node } },
  { files: ['js/**', '**/*.mjs', 'server/src/http/page/*.js'], languageOptions: { sourceType: 'module', globals: { ...globals.node, ...globals.browser } } },
  ...typescript.configs.recommended.map((config) => ({ ...config, files: ['js/**/*.{ts,tsx}'] })),
];
