# frozen_string_literal: true

# Prints how many small jobs Sidekiq pushes and runs each second, without the start of its process.
#
# Argument: the port of a server. The workers are a real sidekiq process, which loads this file too.
require 'sidekiq'

JOBS = 10_000

# Counts its runs.
class Counted
  include Sidekiq::Worker

  def perform(_number)
    Sidekiq.redis { |redis| redis.incr('runs') }
  end
end

def runs
  Sidekiq.redis { |redis| redis.get('runs') }.to_i
end

def seconds
  started_at = Time.now
  yield
  Time.now - started_at
end

if $PROGRAM_NAME == __FILE__
  ENV['REDIS_URL'] = "redis://127.0.0.1:#{ARGV.fetch(0)}/0"
  pushing = seconds { JOBS.times { |number| Counted.perform_async(number) } }
  workers = spawn('sidekiq', '--require', __FILE__, '--concurrency', '10', out: File::NULL)
  at_exit { Process.kill('KILL', workers) }
  sleep 0.01 while runs.zero?
  puts JOBS / (pushing + seconds { sleep 0.01 while runs < JOBS })
end
