# frozen_string_literal: true

require 'sidekiq'

# Debian's redis-rb would warn at every pop of Debian's Sidekiq.
Redis.silence_deprecations = true if defined?(Redis)

# Sidekiq finds its server in REDIS_URL.
Sidekiq.configure_server do |config|
  config.logger.level = Logger::WARN
  (config.respond_to?(:options) ? config.options : config)[:poll_interval_average] = 1
end

# Appends its number to the file DONE.
class RecordJob
  include Sidekiq::Worker

  def perform(number)
    sleep 0.01
    File.write(ENV.fetch('DONE'), "#{number}\n", mode: 'a')
  end
end

if $PROGRAM_NAME == __FILE__
  # Newer versions log their connection to the standard output.
  Sidekiq.logger.level = Logger::WARN
  $stdout.sync = true
  $stdin.each_line do |line|
    number = Integer(line)
    number % 10 == 9 ? RecordJob.perform_in(1, number) : RecordJob.perform_async(number)
    puts 'ok'
  rescue StandardError => e
    warn e.full_message
    puts 'failed'
  end
end
