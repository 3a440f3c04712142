// The sections of the Settings view.

/** @type {[string, RegExp][]} A setting belongs to the first topic that matches its name. */
const topics = [
  ["Failover", /^(failover|durability-|down-after|busy-after|restart-guard|server-loss)/],
  ["Managed servers", /^server-/],
  ["Server connections", /^(backend-|private-connections)/],
  ["Reads", /^(read-from|replica-|hot-key-|tracking-)/],
  ["Migration", /^(migrate-|move-|hold-)/],
  ["Client limits", /^(client-|max|proto-|tcp-|timeout|blocked-|pubsub-)/],
  ["Commands", /^(transaction|script-|flush-|dump-|notify-)/],
  ["Nodes", /^(node-|lease|on-quorum-loss|drain-)/],
  ["Monitoring", /^(log-|slowlog-|backup-)/],
  ["Other", /^/],
];

/**
 * @template {{name: string}} Setting
 * @param {Setting[]} settings
 * @returns {{title: string, id: string, rows: Setting[]}[]} The topics that have settings.
 */
export function byTopic(settings) {
  const sections = topics.map(([title], at) => ({ title, id: `topic-${at}`, rows: [] }));
  for (const setting of settings) sections[topics.findIndex(([, names]) => names.test(setting.name))].rows.push(setting);
  return sections.filter(({ rows }) => rows.length > 0);
}
