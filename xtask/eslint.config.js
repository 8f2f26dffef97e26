const js = require('@eslint/js');
const globals = require('globals');

module.exports = [
  {
    ignores: [
      'target/',
      // These are older than the check.
      'server/src/http/page/page.js',
      'server/tests/clients/{bullmq,ioredis,node_redis}.js',
    ],
  },
  js.configs.recommended,
  { languageOptions: { sourceType: 'commonjs', globals: globals.node } },
];
