# frozen_string_literal: true

# Sidekiq under a steady load, until the key `stop` exists. Every job must run once.
#
# Argument: the port of a node. The key `progress:sidekiq` counts the jobs. The workers are a real sidekiq process, which
# loads this file too.
require 'sidekiq'

# On a loaded machine, a slot move can hold a command for longer than the default timeout.
Sidekiq.configure_client { |config| config.redis = { network_timeout: 60 } }
Sidekiq.configure_server { |config| config.redis = { network_timeout: 60 } }

# Counts its runs.
class Steady
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.hincrby('steady-runs', number.to_s, 1) }
  end
end

def runs
  Sidekiq.redis { |redis| redis.hgetall('steady-runs') }
end

if $PROGRAM_NAME == __FILE__
  require 'sidekiq/scheduled'
  ENV['REDIS_URL'] = "redis://127.0.0.1:#{ARGV.fetch(0)}/0"
  workers = spawn('sidekiq', '--require', __FILE__, '--concurrency', '2', out: File::NULL)
  at_exit { Process.kill('KILL', workers) }
  count = 0
  until Sidekiq.redis { |redis| redis.get('stop') }
    (count % 5).zero? ? Steady.perform_in(0.05, count) : Steady.perform_async(count)
    count = Sidekiq.redis { |redis| redis.incr('progress:sidekiq') }
    sleep 0.02
  end
  deadline = Time.now + 60
  until runs.size >= count || Time.now > deadline
    Sidekiq::Scheduled::Enq.new.enqueue_jobs
    sleep 0.1
  end
  abort "these runs are not one of each job: #{runs}" unless runs == (0...count).to_h { |number| [number.to_s, '1'] }
end
