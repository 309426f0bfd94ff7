<?php

declare(strict_types=1);

use Illuminate\Contracts\Queue\Job;
use Illuminate\Queue\WorkerOptions;

require __DIR__ . '/../support.php';

$app = laravel('REDIS_URL');
$app->instance('record', new class () {
    public function fire(Job $job, int $number): void
    {
        usleep(10_000);
        file_put_contents(getenv('DONE'), "$number\n", FILE_APPEND);
        $job->delete();
    }
});

if ($argv[1] === 'work') {
    exit($app['queue.worker']->daemon('redis', 'default', new WorkerOptions(sleep: 0)));
}
while (($line = fgets(STDIN)) !== false) {
    $number = (int) $line;
    try {
        $number % 10 === 9 ? $app['queue']->later(1, 'record', $number) : $app['queue']->push('record', $number);
        echo "ok\n";
    } catch (RedisException $error) {
        fwrite(STDERR, "$error\n");
        echo "failed\n";
    }
}
