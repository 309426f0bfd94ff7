# redis-rb writes a key at the master that these Sentinels name. Arguments: HOST:PORT of each.
require "redis"

sentinels = ARGV.map { |address| address.split(":") }.map { |host, port| { host: host, port: port.to_i } }
Redis.new(url: "redis://dsync", sentinels: sentinels).set("redis-rb", "through")
