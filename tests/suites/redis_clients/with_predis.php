<?php
// Predis, with its defaults. It takes the URL of a server, whose databases it empties.
declare(strict_types=1);

use Predis\Client;
use Predis\Collection\Iterator\Keyspace;
use Predis\Response\ServerException;
use Predis\Transaction\AbortedMultiExecException;

ini_set('display_errors', 'stderr');
// Predis 1.1 is older than PHP 8.2.
error_reporting(E_ALL & ~E_DEPRECATED);
require 'Predis/autoload.php';

function same(mixed $got, mixed $wanted): void
{
    if ($got !== $wanted) {
        throw new Exception(sprintf('got %.300s, wanted %.300s', var_export($got, true), var_export($wanted, true)));
    }
}

function refused(callable $write): void
{
    try {
        $write();
    } catch (ServerException | AbortedMultiExecException) {
        return;
    }
    throw new Exception('the write was not refused');
}

function cache(Client $client): void
{
    $client->setex('user', 600, "Ada\0\xff");
    same([$client->set('user', 'other', 'EX', 600, 'NX'), $client->get('user')], [null, "Ada\0\xff"]);
    same($client->ttl('user') > 450, true);
    $client->mset(['a' => 1, 'b' => 2]);
    same($client->mget(['a', 'nothing', 'b']), ['1', null, '2']);
    same([$client->incrby('a', 5), $client->decr('a')], [6, 5]);
    same(iterator_to_array(new Keyspace($client, 'u*')), ['user']);
    same($client->del(['a', 'nothing']), 1);
    $client->flushdb();
    same($client->keys('*'), []);
}

function batches(Client $client, Client $other): void
{
    same($client->pipeline(fn ($pipe) => $pipe->incr('n')->incr('m')->incr('n')->get('n')), [1, 1, 2, '2']);
    same($client->transaction(fn ($multi) => $multi->incr('n')->expire('n', 600)->get('m')), [3, 1, '1']);
    $tries = 0;
    $client->transaction(['cas' => true, 'watch' => 'n', 'retry' => 3], function ($multi) use ($other, &$tries) {
        $number = (int) $multi->get('n');
        if (++$tries === 1) {
            $other->set('n', 5);
        }
        $multi->multi();
        $multi->set('n', $number * 2);
    });
    same([$client->get('n'), $tries], ['10', 2]);
}

function sessions(Client $client): void
{
    (new Predis\Session\Handler($client, ['gc_maxlifetime' => 600]))->register();
    session_start();
    $id = session_id();
    $_SESSION['user'] = 'Ada';
    session_write_close();
    same($client->ttl($id) > 450, true);
    $_SESSION = [];
    session_start();
    same($_SESSION, ['user' => 'Ada']);
    session_destroy();
    same($client->exists($id), 0);
}

// Unlike Redis, dsync refuses such a value.
function too_large(Client $client, string $large): void
{
    $client->set('page', 'old');
    refused(fn () => $client->setex('page', 600, $large));
    same($client->get('page'), null);

    $new = ['before' => 'new', 'page' => $large, 'after' => 'new'];
    // As Laravel's putMany.
    $each = fn ($multi) => $multi->setex('before', 600, 'new')->setex('page', 600, $large)->setex('after', 600, 'new');
    $client->mset(array_fill_keys(array_keys($new), 'old'));
    refused(fn () => $client->transaction($each));
    // Predis sends DISCARD instead of EXEC, so nothing changes.
    same($client->mget(array_keys($new)), ['old', 'old', 'old']);
    refused(fn () => $client->mset($new));
    same($client->mget(array_keys($new)), [null, null, null]);
}

$url = $argv[1] ?? throw new Exception('give the URL of a server');
$client = new Client($url);
$client->flushall();
cache($client);
cache(new Client("$url/1"));
batches($client, new Client($url));
sessions($client);
too_large($client, random_bytes(600_000));
too_large($client, random_bytes(1_100_000));
