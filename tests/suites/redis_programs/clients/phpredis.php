<?php

declare(strict_types=1);

require __DIR__ . '/../support.php';

$isPipelined = isset($argv[2]);
foreach (json_decode(file_get_contents($argv[1])) as $commands) {
    echo errorOf(function () use ($commands, $isPipelined): void {
        $redis = phpredis('REDIS_URL');
        $isTransaction = count($commands) > 1;
        $isPipelined && $redis->pipeline();
        $isTransaction && $redis->multi();
        foreach ($commands as $words) {
            $redis->rawCommand(...$words);
        }
        $isTransaction && $redis->exec();
        $isPipelined && $redis->exec();
    }), "\n";
}
