# frozen_string_literal: true

require 'json'
require 'redis'

redis = Redis.new(url: ENV.fetch('REDIS_URL'))
JSON.parse(File.read(ARGV[0])).each do |commands|
  if commands.one?
    redis.call(*commands[0])
  else
    redis.multi { |transaction| commands.each { |words| transaction.call(*words) } }
  end
  puts 'no error'
rescue Redis::CommandError => e
  puts e.message
end
