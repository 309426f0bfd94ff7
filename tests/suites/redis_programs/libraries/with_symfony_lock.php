<?php

declare(strict_types=1);

use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\Store\RedisStore;

require __DIR__ . '/../support.php';
load('Symfony/Component/Lock/autoload.php');

[$here, $there] = array_map(
    fn (string $variable) => (new LockFactory(new RedisStore(phpredis($variable))))->createLock('invoice', 600),
    ['REDIS_URL', 'OTHER_REDIS_URL'],
);

same([$here->acquire(), $there->acquire(), $there->acquireRead()], [true, false, false]);
$here->refresh();
same([$here->isAcquired(), $there->isAcquired()], [true, false]);
$here->release();
same([$here->acquireRead(), $there->acquireRead(), $there->acquire()], [true, true, false]);
$here->release();
same($there->acquire(), true);
