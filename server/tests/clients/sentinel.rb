# frozen_string_literal: true

# redis-rb through Sentinel: writes each line of its input to the master, and prints it as a replica has it.
# Arguments: the ports of the nodes.
require 'redis'

sentinels = ARGV.map { |port| { host: '127.0.0.1', port: port.to_i } }
master, replica = %i[master slave].map do |role|
  Redis.new(url: 'redis://mymaster', sentinels: sentinels, role: role, reconnect_attempts: 600, reconnect_delay: 0.1,
            reconnect_delay_max: 0.1)
end

$stdout.sync = true
$stdin.each_line do |line|
  master.set('redis-rb', line.strip)
  puts replica.get('redis-rb')
end
