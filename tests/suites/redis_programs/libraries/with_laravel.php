<?php

declare(strict_types=1);

require __DIR__ . '/../support.php';

[$here, $there] = [laravel('REDIS_URL'), laravel('OTHER_REDIS_URL')];

$here['cache']->tags(['people', 'artists'])->put('john', 'J', 600);
$here['cache']->tags(['people', 'authors'])->forever('anne', 'A');
same($there['cache']->tags(['people', 'artists'])->get('john'), 'J');
$there['cache']->tags('authors')->flush();
same($here['cache']->tags(['people', 'authors'])->get('anne'), null);
same($here['cache']->tags(['people', 'artists'])->get('john'), 'J');

$lock = $here['cache']->lock('report', 600);
same([$lock->get(), $there['cache']->lock('report', 600)->get(), $lock->release()], [true, false, true]);

$throttle = fn ($app) => $app['redis']->throttle('api')->allow(2)->every(600)->block(0)
    ->then(fn () => true, fn () => false);
same(array_map($throttle, [$here, $there, $here]), [true, true, false]);

$funnel = fn ($app, callable $inside) => $app['redis']->funnel('import')->limit(1)->block(0)
    ->then($inside, fn () => 'full');
same($funnel($here, fn () => $funnel($there, fn () => 'free')), 'full');
same($funnel($there, fn () => 'free'), 'free');

// Laravel ignores what phpredis returns, so only an exception keeps these jobs from being lost silently.
same(substr(errorOf(fn () => $here['queue']->push('job', str_repeat('x', 600_000))), 0, 7), 'REFUSED');
same($there['queue']->size(), 0);
$here['queue']->bulk(['one', 'two']);
same($there['queue']->size(), 2);
