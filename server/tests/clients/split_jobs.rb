# frozen_string_literal: true

# Sidekiq on one side of a netsplit.
#
# Arguments: as for split_jobs.py. The workers are a real sidekiq process, which loads this file too.
require 'sidekiq'

def record(file, job)
  File.write("#{ENV.fetch('JOBS_DIRECTORY')}/sidekiq.#{file}", "#{job}\n", mode: 'a')
end

# Records its run.
class Split
  include Sidekiq::Worker

  def perform(name)
    record('ran', name)
  end
end

if $PROGRAM_NAME == __FILE__
  port, directory, _, task = ARGV
  ENV.update('REDIS_URL' => "redis://127.0.0.1:#{port}/0", 'JOBS_DIRECTORY' => directory)
  if task == 'work'
    workers = spawn('sidekiq', '--require', __FILE__, '--concurrency', '2', out: File::NULL)
    at_exit { Process.kill('KILL', workers) }
    sleep 0.1 until File.exist?("#{directory}/stop")
  else
    10.times do |number|
      Split.perform_async("#{task}-#{number}")
      record('acknowledged', "#{task}-#{number}")
    end
  end
end
