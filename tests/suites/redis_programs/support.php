<?php

declare(strict_types=1);

use Illuminate\Cache\CacheServiceProvider;
use Illuminate\Config\Repository;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Foundation\Application;
use Illuminate\Foundation\Exceptions\Handler;
use Illuminate\Queue\QueueServiceProvider;
use Illuminate\Redis\RedisServiceProvider;

function same(mixed $got, mixed $wanted): void
{
    if ($got !== $wanted) {
        throw new Exception(sprintf('got %.300s, wanted %.300s', var_export($got, true), var_export($wanted, true)));
    }
}

/** Returns the message of the exception that a call throws, or "no error". */
function errorOf(callable $call): string
{
    try {
        $call();
    } catch (Exception $error) {
        return $error->getMessage();
    }
    return 'no error';
}

function load(string $autoloader): void
{
    ini_set('display_errors', 'stderr');
    // Debian's libraries are older than its PHP.
    error_reporting(E_ALL & ~E_DEPRECATED);
    require_once $autoloader;
}

/** Returns a Laravel application with phpredis, for the node whose URL is in this variable. */
function laravel(string $variable): Application
{
    load('Illuminate/autoload.php');
    $app = new Application(getcwd());
    $app->instance('config', new Repository([
        'database' => ['redis' => ['client' => 'phpredis', 'default' => ['url' => getenv($variable)]]],
        'cache' => ['default' => 'redis', 'stores' => ['redis' => ['driver' => 'redis']]],
        'queue' => [
            'default' => 'redis',
            'connections' => ['redis' => ['driver' => 'redis', 'queue' => 'default', 'block_for' => 1]],
        ],
        'logging' => ['default' => 'errorlog', 'channels' => ['errorlog' => ['driver' => 'errorlog']]],
    ]));
    $app->singleton(ExceptionHandler::class, Handler::class);
    foreach ([RedisServiceProvider::class, CacheServiceProvider::class, QueueServiceProvider::class] as $provider) {
        $app->register($provider);
    }
    return $app;
}

/** Connects phpredis to the node whose URL is in this variable. */
function phpredis(string $variable): Redis
{
    $url = parse_url(getenv($variable));
    $redis = new Redis();
    $redis->connect("tls://{$url['host']}", $url['port']);
    $redis->auth($url['pass']);
    return $redis;
}
