<?php
// The probe server for PHP-FPM.
$number = (int) $_SERVER['QUERY_STRING'];
switch ($_SERVER['DOCUMENT_URI']) {
    case '/status':
        http_response_code($number);
        break;
    case '/refuse':
        http_response_code(413);
        // Falls through.
    case '/download':
        echo str_repeat('x', $number);
        break;
    case '/late':
        usleep($number * 1000);
        // Falls through.
    default:
        $lengths = [strlen(file_get_contents('php://input')), strlen($_SERVER['HTTP_X_PADDING'] ?? '')];
        echo implode(' ', [$_SERVER['REQUEST_METHOD'], $_SERVER['REQUEST_URI'], ...$lengths]);
}
