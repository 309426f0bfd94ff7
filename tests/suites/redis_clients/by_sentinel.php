<?php
// Predis writes a key at the master that these Sentinels name, and reads it. Arguments: HOST:PORT of each.
require 'Predis/autoload.php';

$sentinels = array_map(fn ($address) => "tcp://$address", array_slice($argv, 1));
$client = fn () => new Predis\Client($sentinels, ['replication' => 'sentinel', 'service' => 'dsync']);
$client()->set('predis', 'through');
// A client that begins with a read asks for replicas first.
exit($client()->get('predis') === 'through' ? 0 : 1);
