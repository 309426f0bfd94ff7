<?php

declare(strict_types=1);

use Predis\Client;
use Predis\Command\RawCommand;

require __DIR__ . '/../support.php';
load('Predis/autoload.php');

foreach (json_decode(file_get_contents($argv[1])) as $commands) {
    echo errorOf(function () use ($commands): void {
        $client = new Client(getenv('REDIS_URL'));
        $target = count($commands) > 1 ? $client->transaction() : $client;
        foreach ($commands as $words) {
            $target->executeCommand(new RawCommand($words));
        }
        count($commands) > 1 && $target->execute();
    }), "\n";
}
