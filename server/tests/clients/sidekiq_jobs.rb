# frozen_string_literal: true

# Sidekiq with large payloads, bulk pushes, scheduled jobs and retries. Every job must run, as often as it should.
# Sidekiq keeps a whole job as a member of its sorted sets: schedule, retry and dead.
#
# Argument: the port of a node. The workers are a real sidekiq process, which loads this file too.
require 'sidekiq'
require 'sidekiq/api'

JOBS = 30

def payload(number)
  ('x' * [10, 20_000, 200_000][number % 3]) + number.to_s
end

# Counts its runs. Every second job fails once, and the last one always.
class Counted
  include Sidekiq::Worker
  sidekiq_options retry: 1

  def perform(number, text)
    raise 'the payload has changed' unless text == payload(number)

    runs = Sidekiq.redis { |redis| redis.hincrby('runs', number.to_s, 1) }
    raise 'it fails' if number == JOBS - 1 || (number.even? && runs == 1)
  end
end

def await(what)
  deadline = Time.now + 60
  sleep 0.1 until yield || Time.now > deadline
  abort "waited in vain for #{what}" unless yield
end

def counted_runs
  runs = Sidekiq.redis { |redis| redis.hgetall('runs') }
  (0...JOBS).map { |number| runs[number.to_s].to_i }
end

# Enqueues the due jobs of the schedule and the retry set with Sidekiq's own poller, without its random delay.
def poll(set)
  set.each { |job| job.reschedule(Time.now - 1) }
  Sidekiq::Scheduled::Enq.new.enqueue_jobs
end

if $PROGRAM_NAME == __FILE__
  require 'sidekiq/scheduled'
  ENV['REDIS_URL'] = "redis://127.0.0.1:#{ARGV.fetch(0)}/0"
  now, later = (0...JOBS).map { |number| [number, payload(number)] }.each_slice(20).to_a
  Sidekiq::Client.push_bulk('class' => Counted, 'args' => now)
  later.each { |arguments| Counted.perform_in(3600, *arguments) }
  abort 'jobs are missing' unless [Sidekiq::Queue.new.size, Sidekiq::ScheduledSet.new.size] == [now.size, later.size]

  workers = spawn('sidekiq', '--require', __FILE__, '--concurrency', '4', out: File::NULL)
  at_exit { Process.kill('KILL', workers) }
  poll(Sidekiq::ScheduledSet.new)
  await('the first run of every job') { counted_runs.all?(&:positive?) }
  expected = (0...JOBS).map { |number| number.even? || number == JOBS - 1 ? 2 : 1 }
  await('the retries') do
    poll(Sidekiq::RetrySet.new)
    counted_runs == expected
  end
  await('the dead job') { Sidekiq::DeadSet.new.map(&:args) == [[JOBS - 1, payload(JOBS - 1)]] }
end
