# frozen_string_literal: true

require 'logger'
require 'timeout'
require 'active_support/all'
require 'action_dispatch'
require 'action_cable'

here, there = %w[REDIS_URL OTHER_REDIS_URL].map do |variable|
  config = ActionCable::Server::Configuration.new
  config.cable = { adapter: 'redis', url: ENV.fetch(variable) }.with_indifferent_access
  config.logger = Logger.new(nil)
  ActionCable::Server::Base.new(config: config)
end

received = Queue.new
Timeout.timeout(60) do
  there.pubsub.subscribe('room', ->(message) { received << message }, -> { received << :subscribed })
  raise 'the subscription was not confirmed' unless received.pop == :subscribed

  100.times { |number| here.broadcast('room', { number: number }) }
  # Action Cable delivers on a pool of threads, and so in any order.
  numbers = Array.new(100) { JSON.parse(received.pop)['number'] }.sort
  raise "received #{numbers}" unless numbers == (0...100).to_a
end
