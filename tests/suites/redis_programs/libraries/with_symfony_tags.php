<?php

declare(strict_types=1);

use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;

require __DIR__ . '/../support.php';
load('Symfony/Component/Cache/autoload.php');

$here = new RedisTagAwareAdapter(phpredis('REDIS_URL'), 'app');
$there = new RedisTagAwareAdapter(phpredis('OTHER_REDIS_URL'), 'app');
$present = fn () => array_values(array_filter(['a', 'b', 'c'], $there->hasItem(...)));

foreach (['a' => ['red'], 'b' => ['red', 'blue'], 'c' => ['blue']] as $key => $tags) {
    same($here->save($here->getItem($key)->set("value of $key")->tag($tags)), true);
}
same($there->getItem('b')->get(), 'value of b');
same([$here->invalidateTags(['red']), $present()], [true, ['c']]);
same([$here->deleteItem('c'), $present()], [true, []]);
same([$here->save($here->getItem('a')->set(1)), $present()], [true, ['a']]);
same([$here->clear(), $present()], [true, []]);
