# The cache store of Rails, with its defaults. It takes the URL of a server, whose databases it empties.
require "active_support"
require "active_support/cache"
require "active_support/cache/redis_cache_store"

URL = ARGV.fetch(0)
# Rails swallows errors, so they are collected here.
ERRORS = []
Slow = Class.new(Exception)

def same(got, wanted)
  raise "got #{got.inspect[0, 300]}, wanted #{wanted.inspect[0, 300]}; errors: #{ERRORS}" unless got == wanted
end

def note(exception:, **)
  # Rails would swallow a StandardError from here, too.
  raise Slow, exception.message if exception.is_a?(Redis::TimeoutError)

  ERRORS << exception
end

# Gives the block an empty store, and a patient client. Rails waits for a second, which a busy machine can miss: then
# the block begins anew.
def with_store(database = 0, **options)
  tries = (tries || 0) + 1
  url = "#{URL}/#{database}"
  server = Redis.new(url: url, timeout: 60)
  server.flushall
  ERRORS.clear
  yield ActiveSupport::Cache::RedisCacheStore.new(url: url, error_handler: method(:note), **options), server
  same ERRORS, []
rescue Slow, Redis::TimeoutError
  raise if tries == 10

  # The command that was given up may still take effect.
  sleep 2
  retry
end

def refused
  yield
  same ERRORS.map(&:class), [Redis::CommandError]
  ERRORS.clear
end

with_store do |cache, server|
  same Array.new(2) { |call| cache.fetch("user", expires_in: 600) { { call: call } } }, [{ call: 0 }] * 2
  same server.ttl("user").between?(450, 600), true
  same %w[user new].map { |key| cache.write(key, 1, unless_exist: true) }, [false, true]
  cache.write_multi({ "a" => 1, "b" => [2] })
  same cache.read_multi("a", "nothing", "b"), { "a" => 1, "b" => [2] }
  same cache.fetch_multi("a", "c") { |key| key * 2 }, { "a" => 1, "c" => "cc" }
  same [cache.increment("hits", 5, expires_in: 600), cache.decrement("hits")], [5, 4]
  same server.ttl("hits").between?(450, 600), true
  same cache.delete_multi(%w[a b nothing]), 2
  cache.delete("user")
  cache.delete_matched("h*")
  same server.keys.sort, %w[c new]
end

[0, 1].each do |database|
  with_store(database) do |cache, server|
    cache.write_multi((1..30).to_h { |number| ["key #{number}", number] })
    cache.clear
    same server.keys, []
  end

  with_store(database, namespace: "shop") do |cache, server|
    server.set("not of the shop", 1)
    cache.write_multi({ "plain" => 1, "two\nlines" => 2, "\xff".b => 3 })
    cache.clear
    same server.keys, ["not of the shop"]
  end
end

# Rails cuts a long key to 1 024 bytes, of which the last are a hash.
[0, 1].product([nil, "shop"], ["views/", "two\nlines/"]) do |database, namespace, start|
  with_store(database, namespace: namespace) do |cache, server|
    keys = %w[a b].map { |last| start + "x" * 2000 + last }
    keys.each { |key| cache.write(key, key[-1]) }
    same keys.map { |key| cache.read(key) }, %w[a b]
    same server.keys.size, 2
    cache.delete(keys[0])
    same cache.read_multi(*keys).values, %w[b]
    cache.clear
    same server.keys, []
  end
end

# Unlike Redis, dsync refuses these values. They are random, or Rails would compress them.
[600_000, 1_100_000].product([{}, { expires_in: 600 }]) do |size, options|
  large = Random.bytes(size)
  with_store do |cache|
    cache.write("page", "old")
    refused { same cache.write("page", large, options), false }
    same cache.read("page"), nil

    cache.write_multi({ "before" => "old", "page" => "old", "after" => "old" })
    refused { cache.write_multi({ "before" => "new", "page" => large, "after" => "new" }, options) }
    # Without an expiry Rails sends one MSET, which is refused whole. No old value remains either way.
    same cache.read_multi("before", "page", "after"), options.empty? ? {} : { "before" => "new", "after" => "new" }
  end
end
